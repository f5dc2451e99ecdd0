"""A stand-in for a port of PostgreSQL or of Patroni's REST API."""
import contextlib
import json
import socket
import ssl
import threading
from collections.abc import Callable


class Port:
    """A listening port that counts its connections and records the paths of HTTP requests.
    `respond` receives a path, and returns the status and the body."""

    def __init__(
        self,
        address: str,
        respond: Callable[[str], tuple[int, object]] = lambda path: (400, None),
        tls: ssl.SSLContext | None = None,
        port: int = 0,
    ) -> None:
        self.respond, self.tls = respond, tls
        self.connections = 0
        self.paths: list[str] = []
        self.socket = socket.create_server((address, port), backlog=128)
        self.number = self.socket.getsockname()[1]
        threading.Thread(target=self.serve, daemon=True).start()

    def serve(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                connection = self.socket.accept()[0]
                self.connections += 1
                threading.Thread(target=self.handle, args=[connection], daemon=True).start()

    def handle(self, connection: socket.socket) -> None:
        with contextlib.suppress(OSError):
            if self.tls:
                connection = self.tls.wrap_socket(connection, server_side=True)
            if request := connection.recv(4096):
                path = request.decode().split()[1]
                status, body = self.respond(path)
                connection.sendall(b"HTTP/1.0 %d -\r\n\r\n%s" % (status, json.dumps(body).encode()))
                self.paths.append(path)
        connection.close()

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self.socket.shutdown(socket.SHUT_RDWR)
        self.socket.close()
