"""A stand-in for a port of PostgreSQL or of Patroni's REST API."""
import contextlib
import json
import socket
import threading


class Port:
    """A listening port that counts its connections and records the paths of HTTP requests.
    `respond` receives a path, and returns the status and the body. `tls` is an SSLContext."""

    def __init__(self, address, respond=lambda path: (400, None), tls=None, port=0):
        self.respond, self.tls = respond, tls
        self.connections, self.paths = 0, []
        self.socket = socket.create_server((address, port), backlog=128)
        self.number = self.socket.getsockname()[1]
        threading.Thread(target=self.serve, daemon=True).start()

    def serve(self):
        with contextlib.suppress(OSError):
            while True:
                connection = self.socket.accept()[0]
                self.connections += 1
                threading.Thread(target=self.handle, args=[connection], daemon=True).start()

    def handle(self, connection):
        with contextlib.suppress(OSError):
            if self.tls:
                connection = self.tls.wrap_socket(connection, server_side=True)
            if request := connection.recv(4096):
                path = request.decode().split()[1]
                status, body = self.respond(path)
                connection.sendall(b"HTTP/1.0 %d -\r\n\r\n%s" % (status, json.dumps(body).encode()))
                self.paths.append(path)
        connection.close()

    def close(self):
        with contextlib.suppress(OSError):
            self.socket.shutdown(socket.SHUT_RDWR)
        self.socket.close()
