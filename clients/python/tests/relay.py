"""A TCP relay in front of a real node, which can lose what passes through it."""

import contextlib
import socket
import threading


class Relay:
    def __init__(self, target: str) -> None:
        host, _, port = target.rpartition(":")
        self.host, self._port = host, int(port)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.is_silent = False
        """Drops all responses, but keeps the connections open."""
        self.request_bytes_left = 2**60
        """A connection is closed when its requests exceed this."""
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                node = socket.create_connection((self.host, self._port))
                for arguments in (client, node, True), (node, client, False):
                    threading.Thread(target=self._copy, args=arguments, daemon=True).start()

    def _copy(self, source: socket.socket, target: socket.socket, is_request: bool) -> None:
        with source, contextlib.suppress(OSError):
            while (data := source.recv(65536)) and self.request_bytes_left > 0:
                self.request_bytes_left -= len(data) if is_request else 0
                if is_request or not self.is_silent:
                    target.sendall(data)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self._listener.close()
