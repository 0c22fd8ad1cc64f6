"""A TCP relay in front of a real node, which can lose what passes through it."""

import contextlib
import math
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
        self.cut_after = math.inf
        """Closes one connection after this many more bytes of requests."""
        self.has_cut = False
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                node = socket.create_connection((self.host, self._port))
                for arguments in (client, node, True), (node, client, False):
                    threading.Thread(target=self._copy, args=arguments, daemon=True).start()

    def _copy(self, source: socket.socket, target: socket.socket, is_request: bool) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                if is_request:
                    self.cut_after -= len(data)
                    if self.cut_after < 0:
                        self.cut_after, self.has_cut = math.inf, True
                        break
                if is_request or not self.is_silent:
                    target.sendall(data)
        for end in source, target:
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
        source.close()

    def close(self) -> None:
        self._listener.close()
