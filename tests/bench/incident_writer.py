"""The application of tests/bench/incidents."""
import contextlib
import select
import socket
import threading
import time

import psycopg2
import psycopg2.extensions

from harness.database import INSERT, Commit, Inserter

INTERVAL_S = 0.05
SYN_S = 0.25  # The kernel would wait a second, and then longer, before it repeats a lost SYN.
OPTIONS = {
    "user": "postgres",
    "sslmode": "disable",
    "gssencmode": "disable",
    "tcp_user_timeout": 1500,
    "keepalives_idle": 1,
    "keepalives_interval": 1,
}


class NameFollower(threading.Thread):
    """Inserts through the primary's name, and appends to the site's commits. Unlike an Inserter, it
    never blocks on a connection. It leaves a server as soon as the name does, and thus adds no
    timeouts of its own to a pause. A proxy has only one address, and must end the connection
    itself."""

    def __init__(self, site):
        super().__init__(daemon=True)
        self.site = site
        self.members = {member.address: member for member in site.databases}
        self.connection = self.cursor = self.address = None
        self.number = None  # of the insert in progress
        self.connected_at = 0

    def run(self):
        with self.site.app.host.inside():
            while True:
                began = time.monotonic()
                try:
                    self.step(self.site.primary_addresses())
                except (OSError, psycopg2.Error):
                    self.disconnect()
                time.sleep(max(INTERVAL_S / 10, began + INTERVAL_S - time.monotonic()))

    def step(self, addresses):
        is_late = time.monotonic() - self.connected_at > SYN_S
        if self.address not in addresses or (is_late and not self.has_peer()):
            self.disconnect()
        if not addresses:
            return
        if not self.connection:
            self.address = min(addresses, key=lambda address: address == self.address)
            self.connected_at = time.monotonic()
            self.connection = psycopg2.connect(host=self.address, async_=True, **OPTIONS)
        if self.number is None and self.becomes_idle():
            self.number, self.cursor = next(Inserter.numbers), self.connection.cursor()
            self.cursor.execute(INSERT, ("app", self.number))
        if self.number is not None and self.becomes_idle():
            address, standbys = self.cursor.fetchone()
            member, waited = self.members[address], bool(standbys) and not self.connection.notices
            commit = Commit(time.monotonic(), "app", self.number, member, standbys, waited)
            self.site.commits.append(commit)
            self.connection.notices.clear()
            self.number = None

    def disconnect(self):
        if self.connection:
            self.connection.close()
        self.connection = self.number = None

    def has_peer(self):
        if not self.connection:
            return False
        with socket.fromfd(self.connection.fileno(), socket.AF_INET, socket.SOCK_STREAM) as sock:
            with contextlib.suppress(OSError):
                return bool(sock.getpeername())
        return False

    def becomes_idle(self):
        """Drives the connection for at most one interval, and returns whether it has finished."""
        end = time.monotonic() + INTERVAL_S
        while (state := self.connection.poll()) != psycopg2.extensions.POLL_OK:
            sockets = [[self.connection], []]
            if state == psycopg2.extensions.POLL_WRITE:
                sockets.reverse()
            if not any(select.select(*sockets, [], max(0, end - time.monotonic()))):
                return False
        return True
