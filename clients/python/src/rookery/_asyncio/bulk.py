"""A bulk insert that survives the failure of nodes and connections."""

from collections import deque
from datetime import datetime
from typing import Self

from .._retry import Failure, Interruptions, ended
from ..errors import BatchRefusedError
from ..json import dumps
from ..proto.document.v1.document_pb2 import BulkWriteRequest, BulkWriteResponse
from ..writes import Object, _unix_ms
from .caller import Caller
from .transport import Stream

# A node does not process more batches at a time.
BATCHES_IN_FLIGHT_MAX = 8
BYTES_IN_FLIGHT_MAX = 8 * 1024 * 1024
# A batch is sent when it reaches this size. The largest document then still fits within the limit of 8 MiB.
BATCH_BYTES = 1024 * 1024


class BulkInsert:
    """A writer from `Database.bulk_insert`, for one thread or task. Leaving its `with` block waits for all batches.

    If the stream breaks, the unacknowledged batches are sent again. No batch is applied twice. `put` and `flush` raise
    `BatchRefusedError` for an earlier batch; both can be called again after any error.
    """

    def __init__(
        self, caller: Caller, header: BulkWriteRequest, collection: str | None, batch_size: int, parallelism: int
    ) -> None:
        self.written = 0
        """The number of documents that are known to be stored."""
        self.skipped = 0
        """The number of documents that were skipped because they exist."""
        self._caller, self._header, self._collection, self._batch_size = caller, header, collection, batch_size
        self._in_flight_max = max(1, min(parallelism, BATCHES_IN_FLIGHT_MAX))
        self._batch, self._batch_bytes = BulkWriteRequest(), 0
        # The unacknowledged batches with their sizes, and how many of them were sent on the current stream.
        self._pending: deque[tuple[BulkWriteRequest, int]] = deque()
        self._sent = 0
        self._stream: Stream | None = None

    async def put(
        self, id: str, document: Object, *, collection: str | None = None, expires: datetime | None = None
    ) -> None:
        """Adds a document. It is sent when its batch is full."""
        text, expires_unix_ms = dumps(document), _unix_ms(expires)
        collection = self._collection if collection is None else collection
        put = self._batch.writes.add(id=id).put
        put.json = text
        if collection is not None:
            put.collection = collection
        if expires_unix_ms:
            put.expires_unix_ms = expires_unix_ms
        self._batch_bytes += len(id) + len(text)
        if len(self._batch.writes) >= self._batch_size or self._batch_bytes >= BATCH_BYTES:
            await self._submit(self._in_flight_max - 1)

    async def flush(self) -> None:
        """Sends the current batch, and waits until all batches are applied."""
        await self._submit(0)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            if kind is None:
                await self.flush()
        finally:
            self._disconnect()

    async def _submit(self, pending_max: int) -> None:
        """Sends the current batch, and waits until at most `pending_max` batches are unacknowledged."""
        if self._batch.writes:
            self._pending.append((self._batch, self._batch_bytes))
            self._batch, self._batch_bytes = BulkWriteRequest(sequence=self._batch.sequence + 1), 0
        timeout = self._caller.settings.timeout
        interruptions = Interruptions(self._caller.settings)
        while self._pending:
            stream = self._stream = self._stream or await self._caller.open(self._header, self._header.database)
            try:
                is_open = True
                while is_open and self._sent < min(len(self._pending), self._in_flight_max):
                    self._sent += 1
                    is_open = await stream.send(self._pending[self._sent - 1][0], timeout)
                has_room = sum(size for _, size in self._pending) < BYTES_IN_FLIGHT_MAX
                if is_open and has_room and len(self._pending) <= pending_max:
                    return
                response = await stream.receive(timeout)
                if response is None:
                    raise ended()
            except Failure as failure:
                self._disconnect()
                await self._caller.recover(stream, failure, interruptions)
                continue
            interruptions = Interruptions(self._caller.settings)
            self._acknowledge(response)

    def _acknowledge(self, response: BulkWriteResponse) -> None:
        batch, _ = self._pending.popleft()
        self._sent -= 1
        self.written += response.written
        self.skipped += response.skipped
        if response.reason:
            error = BatchRefusedError(f"batch {response.sequence} was refused: {response.message}")
            error.reason = response.reason
            error.ids = tuple(write.id for write in batch.writes[response.written + response.skipped :])
            error.violations = {response.field: response.message} if response.field else {}
            if response.HasField("write_index") and response.write_index < len(batch.writes):
                error.metadata = {"write_index": str(response.write_index), "id": batch.writes[response.write_index].id}
            raise error

    def _disconnect(self) -> None:
        if self._stream:
            self._stream.cancel()
        self._stream, self._sent = None, 0
