"""Change feeds and subscription workers that survive the failure of nodes and connections."""

import contextlib
from collections import deque
from time import monotonic
from typing import Literal, Self

from .._results import Batch, Change, Document
from .._retry import Failure, Interruptions, ended
from ..errors import InvalidArgumentError
from ..proto.document.v1 import change_pb2 as pb
from ..proto.document.v1.subscription_pb2 import (
    CONSUME_MODE_RESUME,
    CONSUME_MODE_WAIT,
    ConsumeOpen,
    ConsumeRequest,
    ConsumeResponse,
)
from .caller import Caller
from .transport import Stream

CLOSE_TIMEOUT = 5.0
# A worker's stream that has lasted this long was healthy, so earlier failures no longer count.
HEALTHY_AFTER = 15.0
_KINDS: dict[int, Literal["put", "deleted", "left_collection"]] = {
    pb.CHANGE_KIND_PUT: "put",
    pb.CHANGE_KIND_DELETED: "deleted",
    pb.CHANGE_KIND_LEFT_COLLECTION: "left_collection",
}


class ChangeFeed:
    """An iterator of changes, from `Database.watch`.

    If the stream ends, breaks or goes silent, the feed resumes on another node. An error or a cancelled wait loses no
    change, so the iteration can continue afterwards.
    """

    def __init__(self, caller: Caller, request: pb.WatchChangesRequest) -> None:
        self._caller, self._request = caller, request
        self._stream: Stream | None = None
        self._changes: deque[pb.Change] = deque()
        self._cursor = request.after
        self._has_caught_up = self._is_closed = False

    @property
    def cursor(self) -> str:
        """The position after the last returned change. Save it, and pass it as `after` when your program restarts."""
        return self._cursor if self._changes else self._request.after

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change:
        while not (self._changes or self._has_caught_up or self._is_closed):
            await self._receive()
        if not self._changes or self._is_closed:
            raise StopAsyncIteration
        it = self._changes[0]
        document = Document(it.document, self._caller.loads) if it.HasField("document") else None
        self._cursor = self._changes.popleft().cursor
        return Change(_KINDS.get(it.kind, "unknown"), it.id, it.collection, it.etag, document, it.cursor)

    async def close(self) -> None:
        """Ends the iteration, also in another thread or task."""
        self._is_closed = True
        if stream := self._stream:
            stream.cancel()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _start(self) -> None:
        if self._request.after or self._request.from_start:
            self._stream = await self._caller.open(self._request)
        else:
            await self._receive()  # Without a first cursor, a failover would skip changes.

    async def _receive(self) -> None:
        interruptions = Interruptions(self._caller.settings)
        while not self._is_closed:
            stream = self._stream = self._stream or await self._caller.open(self._request)
            try:
                message = None if self._is_closed else await stream.receive(self._caller.settings.idle_timeout)
                if message is None:
                    raise ended()
            except Failure as failure:
                self._stream = None
                stream.cancel()
                if not self._is_closed:
                    await self._caller.recover(stream, failure, interruptions)
                continue
            self._cursor = self._request.after
            self._changes.extend(message.changes)
            self._request.after, self._request.from_start = message.cursor, False
            if message.current and self._request.until_current:
                self._has_caught_up = True
                stream.cancel()
            return


class Worker:
    """An iterator of the batches of a subscription, from `Database.worker`.

    Acknowledge each batch before you request the next one. Otherwise its documents are delivered again. If the stream
    breaks, the worker reconnects to another node.
    """

    def __init__(self, caller: Caller, request: ConsumeOpen) -> None:
        self._caller, self._request = caller, request
        self._stream: Stream | None = None
        self._awaits_acknowledgement = self._is_receiving = self._is_closed = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Batch:
        if self._awaits_acknowledgement and not self._is_closed:
            # Only a new stream repeats a batch. The old one holds the subscription until then.
            old, self._stream = self._stream, await self._connect()
            if old:
                old.cancel()
            self._awaits_acknowledgement = False
        response = await self._exchange(None)
        if response is None:
            raise StopAsyncIteration
        self._request.mode, self._awaits_acknowledgement = CONSUME_MODE_RESUME, True
        return Batch([Document(it, self._caller.loads) for it in response.batch.documents], response.batch.cursor)

    async def acknowledge(self, batch: Batch) -> None:
        """Stores that a batch is processed. Its documents are then not delivered again until they change."""
        self._awaits_acknowledgement = True
        if await self._exchange(batch.cursor) is None:
            raise InvalidArgumentError("the worker is closed, so the batch may be delivered again")
        self._awaits_acknowledgement = False

    async def close(self) -> None:
        """Ends the iteration. Waits until the subscription is free, unless another thread or task is iterating."""
        self._is_closed = True
        stream, self._stream = self._stream, None
        if stream is None:
            return
        try:
            if not self._is_receiving:
                await stream.finish()
                with contextlib.suppress(Failure):
                    while await stream.receive(CLOSE_TIMEOUT) is not None:
                        pass
        finally:
            stream.cancel()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _exchange(self, cursor: str | None) -> ConsumeResponse | None:
        """Returns the confirmation of a cursor, or without one the next batch. Returns None if the worker is closed."""
        interruptions = Interruptions(self._caller.settings)
        while not self._is_closed:
            stream = self._stream = self._stream or await self._connect()
            start = monotonic()
            try:
                return await self._receive(stream, cursor)
            except Failure as failure:
                self._stream = None
                stream.cancel()
                if cursor is None and monotonic() - start >= HEALTHY_AFTER:
                    interruptions = Interruptions(self._caller.settings)
                if not self._is_closed:
                    await self._caller.recover(stream, failure, interruptions)
        return None

    async def _receive(self, stream: Stream, cursor: str | None) -> ConsumeResponse:
        self._is_receiving = True
        try:
            if cursor is not None:
                await stream.send(ConsumeRequest(acknowledge=cursor), self._caller.settings.timeout)
            # The stream has no heartbeat, so only the pings of the connection detect a frozen node.
            while not self._is_closed:
                response: ConsumeResponse | None = await stream.receive(None)
                if response is None:
                    break
                # A batch that arrives before the confirmation is outdated.
                if response.HasField("batch") if cursor is None else response.acknowledged == cursor:
                    return response
            raise ended()
        finally:
            self._is_receiving = False

    async def _connect(self) -> Stream:
        stream = await self._caller.open(ConsumeRequest(open=self._request), self._request.database)
        # Otherwise a reconnecting worker could take the subscription back from its successor.
        if self._request.mode != CONSUME_MODE_WAIT:
            self._request.mode = CONSUME_MODE_RESUME
        return stream
