"""Single attempts on asyncio gRPC channels. `_blocking/transport.py` has the same interface."""

import asyncio
import contextlib
import weakref
from asyncio import sleep
from collections.abc import Awaitable, Callable
from time import monotonic
from typing import Any, TypeAlias

import grpc
import grpc.aio

from .._context import Context
from .._retry import Failure, ended, failure_of, timed_out
from .._rpc import STATUS_SECONDS_MAX, Headers, Metadata, Rpc, channel_arguments, closed
from ..errors import Error

__all__ = ["Channel", "Stream", "Transport", "sleep"]

Channel: TypeAlias = grpc.aio.Channel


class Transport:
    """One channel for each node."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._channels: dict[str, Channel] = {}
        self._methods: dict[tuple[str, Rpc], Any] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._streams: weakref.WeakSet[Stream] = weakref.WeakSet()
        self._is_closed = False

    def channel(self, address: str) -> Channel:
        """Returns the channel to a node. It connects on first use."""
        if self._is_closed:
            raise closed()
        if address not in self._channels:
            self._channels[address] = grpc.aio.secure_channel(*channel_arguments(self._context, address))
        return self._channels[address]

    def _method(self, address: str, rpc: Rpc) -> Any:
        return self._methods.get((address, rpc)) or self._methods.setdefault(
            (address, rpc), rpc.bind(self.channel(address))
        )

    async def unary(
        self, address: str, rpc: Rpc, request: Any, metadata: Metadata, timeout: float
    ) -> tuple[Any, Headers]:
        """Returns the response and its headers."""
        call = self._method(address, rpc)(request, timeout=timeout, metadata=metadata)
        try:
            return await call, await call.initial_metadata()
        except (grpc.RpcError, asyncio.CancelledError) as error:
            raise _failure(error) from None

    def stream(self, address: str, rpc: Rpc, first: Any, metadata: Metadata, timeout: float | None = None) -> "Stream":
        """Starts a stream without waiting for the node."""
        stream = Stream(address, self._method(address, rpc), rpc.kind == "stream_stream", first, metadata, timeout)
        self._streams.add(stream)
        return stream

    def spawn(self, work: Callable[[], Awaitable[None]]) -> None:
        """Runs short work in the background, and ignores its errors."""

        async def run() -> None:
            with contextlib.suppress(Error):
                await work()

        task = asyncio.create_task(run())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def close(self) -> None:
        """Closes all channels, which ends their calls."""
        self._is_closed = True
        self._methods.clear()
        # Older versions of grpcio leave streams open when their channel closes.
        for stream in self._streams:
            stream.cancel()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for channel in self._channels.values():
            await channel.close()
        # grpcio ends cancelled calls in the background, and logs an error if their event loop has closed by then.
        await sleep(0.01)


class Stream:
    """A stream of responses, or a bidirectional one. A wait that times out ends it."""

    def __init__(
        self, address: str, method: Any, is_duplex: bool, first: Any, metadata: Metadata, timeout: float | None
    ) -> None:
        self.address = address
        self._call = method(None if is_duplex else first, timeout=timeout, metadata=metadata)
        self._first = first if is_duplex else None
        self._expired: Failure | None = None
        self._reading: tuple[asyncio.Task[Any], float] | None = None

    async def headers(self, timeout: float) -> Headers:
        """Waits for the response headers. They are empty if the stream has failed."""
        try:
            async with asyncio.timeout(timeout):
                if self._first is not None:
                    await self.send(self._first, None)
                return tuple(await self._call.initial_metadata() or ())
        except TimeoutError:
            raise timed_out(timeout) from None

    async def check(self) -> None:
        """Raises the failure of a stream that was refused."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(STATUS_SECONDS_MAX):
                code = await self._call.code()
            if code != grpc.StatusCode.OK:
                await self.receive(None)

    async def send(self, request: Any, timeout: float | None) -> bool:
        """Sends a request when flow control allows it. Returns false if the stream has ended; `receive` says why."""
        try:
            async with asyncio.timeout(timeout):
                # If the node refuses the stream during a write, grpcio's `write` replaces the node's status with
                # INTERNAL. The method below it does not, but it needs an open stream and is not public.
                inner = getattr(getattr(self._call, "_cython_call", None), "send_serialized_message", None)
                if inner is None or request is self._first or self._call.done():
                    await self._call.write(request)
                else:
                    await inner(request.SerializeToString())
        except TimeoutError:
            self._expired = timed_out(timeout or 0)
            self.cancel()
        except (grpc.RpcError, grpc.aio.InternalError, asyncio.InvalidStateError):
            return False
        except asyncio.CancelledError as error:
            self.cancel()  # grpcio cannot continue after an interrupted write.
            _failure(error)
        return not self._call.done()

    async def finish(self) -> None:
        """Tells the node that no more requests follow."""
        with contextlib.suppress(grpc.aio.InternalError):
            await self._call.done_writing()

    async def receive(self, timeout: float | None) -> Any:
        """Returns the next response, or None at the end. If this is cancelled, the next call continues the wait."""
        # Cancelling a read of grpcio would end the stream, so the read has a task of its own.
        task, start = self._reading = self._reading or (asyncio.create_task(_read(self._call)), monotonic())
        if not task.done():
            await asyncio.wait([task], timeout=None if timeout is None else start + timeout - monotonic())
        self._reading = None
        if not task.done():
            self.cancel()
            raise timed_out(timeout or 0)
        response = ended() if task.cancelled() else task.result()
        if isinstance(response, Failure):
            raise self._expired or response
        return None if response is grpc.aio.EOF else response

    async def receive_all(self) -> list[Any]:
        """Returns all remaining responses."""
        try:
            return [response async for response in self._call]
        except (grpc.RpcError, asyncio.CancelledError) as error:
            raise _failure(error) from None

    def cancel(self) -> None:
        """Ends the stream."""
        self._call.cancel()


async def _read(call: Any) -> Any:
    """Returns a failure instead of raising it, because asyncio logs exceptions that no task has awaited."""
    try:
        return await call.read()
    except grpc.RpcError as status:
        return failure_of(status)


def _failure(error: BaseException) -> Failure:
    """Converts an error of grpcio, which raises CancelledError also if only the call was cancelled, not the task."""
    if not isinstance(error, asyncio.CancelledError):
        return failure_of(error)
    task = asyncio.current_task()
    if task is None or task.cancelling():
        raise error
    return ended()
