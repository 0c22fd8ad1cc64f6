"""Single attempts on blocking gRPC channels. `_asyncio/transport.py` has the same interface."""

import contextlib
import queue
import threading
from collections.abc import Callable, Iterator
from time import monotonic, sleep
from typing import Any, TypeAlias

import grpc

from .._context import Context
from .._retry import Failure, ended, failure_of, timed_out
from .._rpc import STATUS_SECONDS_MAX, Headers, Metadata, Rpc, channel_arguments, closed
from ..errors import Error

__all__ = ["Channel", "Stream", "Transport", "sleep"]

Channel: TypeAlias = grpc.Channel


class Transport:
    """One channel for each node."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._lock = threading.Lock()
        self._channels: dict[str, Channel] = {}
        self._methods: dict[tuple[str, Rpc], Any] = {}
        self._is_closed = False

    def channel(self, address: str) -> Channel:
        """Returns the channel to a node. It connects on first use."""
        with self._lock:
            if self._is_closed:
                raise closed()
            if address not in self._channels:
                self._channels[address] = grpc.secure_channel(*channel_arguments(self._context, address))
            return self._channels[address]

    def _method(self, address: str, rpc: Rpc) -> Any:
        return self._methods.get((address, rpc)) or self._methods.setdefault(
            (address, rpc), rpc.bind(self.channel(address))
        )

    def unary(self, address: str, rpc: Rpc, request: Any, metadata: Metadata, timeout: float) -> tuple[Any, Headers]:
        """Returns the response and its headers."""
        try:
            response, call = self._method(address, rpc).with_call(request, timeout, metadata)
        except grpc.RpcError as status:
            raise failure_of(status) from None
        except ValueError:
            if self._is_closed:
                raise closed() from None
            raise
        return response, call.initial_metadata()

    def stream(self, address: str, rpc: Rpc, first: Any, metadata: Metadata, timeout: float | None = None) -> "Stream":
        """Starts a stream without waiting for the node."""
        try:
            return Stream(address, self._method(address, rpc), rpc.kind == "stream_stream", first, metadata, timeout)
        except ValueError:
            if self._is_closed:
                raise closed() from None
            raise

    def spawn(self, work: Callable[[], None]) -> None:
        """Runs short work in the background, and ignores its errors."""

        def run() -> None:
            with contextlib.suppress(Error):
                work()

        # No thread can start while the interpreter exits.
        with contextlib.suppress(RuntimeError):
            threading.Thread(target=run, name="rookery-probe").start()

    def close(self) -> None:
        """Closes all channels, which ends their calls."""
        with self._lock:
            self._is_closed = True
        for channel in self._channels.values():
            channel.close()


class Stream:
    """A stream of responses, or a bidirectional one. A wait that times out ends it."""

    def __init__(
        self, address: str, method: Any, is_duplex: bool, first: Any, metadata: Metadata, timeout: float | None
    ) -> None:
        self.address = address
        self._expired: Failure | None = None
        if not is_duplex:
            self._call = method(first, timeout, metadata)
            return
        # A thread of grpcio takes the requests. These functions must not refer to `self`, so that it can be collected.
        self._outbox = outbox = queue.SimpleQueue[Any]()
        self._room = room = threading.Semaphore(1)

        def requests() -> Iterator[Any]:
            while (request := outbox.get()) is not None:
                yield request
                room.release()

        def release() -> None:
            outbox.put(None)
            room.release()

        outbox.put(first)
        self._call = method(requests(), timeout, metadata)
        if not self._call.add_callback(release):
            release()

    def headers(self, timeout: float) -> Headers:
        """Waits for the response headers. They are empty if the stream has failed."""
        headers: Headers = self._wait(self._call.initial_metadata, timeout) or ()
        return headers

    def check(self) -> None:
        """Raises the failure of a stream that was refused."""
        with contextlib.suppress(grpc.FutureTimeoutError):
            if status := self._wait(lambda: self._call.exception(STATUS_SECONDS_MAX), None):
                raise failure_of(status)

    def send(self, request: Any, timeout: float) -> bool:
        """Sends a request when flow control allows it. Returns false if the stream has ended; `receive` says why."""
        if not self._call.done() and not self._room.acquire(timeout=timeout):
            self.expire(timeout)
        self._outbox.put(request)
        return not self._call.done()

    def finish(self) -> None:
        """Tells the node that no more requests follow."""
        self._outbox.put(None)

    def receive(self, timeout: float | None) -> Any:
        """Returns the next response, or None at the end."""
        return self._wait(lambda: next(self._call, None), timeout)

    def receive_all(self) -> list[Any]:
        """Returns all remaining responses."""
        responses: list[Any] = self._wait(lambda: list(self._call), None)
        return responses

    def cancel(self) -> None:
        """Ends the stream."""
        self._call.cancel()

    def expire(self, timeout: float) -> None:
        """Ends the stream because a wait has timed out."""
        self._expired = timed_out(timeout)
        self.cancel()

    def _wait(self, wait: Callable[[], Any], timeout: float | None) -> Any:
        if timeout is not None:
            _watchdog.add(self, timeout)
        try:
            return wait()
        except grpc.RpcError as status:
            raise self._expired or failure_of(status) from None
        except grpc.FutureCancelledError:
            raise self._expired or ended() from None
        except KeyboardInterrupt:
            self.cancel()  # grpcio cannot repeat an interrupted read.
            raise
        finally:
            _watchdog.waits.pop(self, None)


class _Watchdog:
    """Ends waits that take too long, because the blocking reads of grpcio have no timeout."""

    def __init__(self) -> None:
        self.waits: dict[Stream, tuple[float, float]] = {}
        self._lock = threading.Lock()
        self._thread: threading.Thread | None = None

    def add(self, stream: Stream, timeout: float) -> None:
        with self._lock:
            self.waits[stream] = monotonic(), timeout
            # A fork copies the thread object, but not the thread.
            if self._thread is None or not self._thread.is_alive():
                self._thread = threading.Thread(target=self._run, name="rookery-watchdog", daemon=True)
                self._thread.start()

    def _run(self) -> None:
        while True:
            sleep(0.1)
            with self._lock:
                if not self.waits:
                    self._thread = None
                    return
            for stream, (start, timeout) in self.waits.copy().items():
                if monotonic() - start >= timeout:
                    stream.expire(timeout)


_watchdog = _Watchdog()
