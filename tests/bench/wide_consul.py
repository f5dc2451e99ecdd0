"""The client of Consul's HTTP API for the benchmark `wide`.

Python's own client would take longer than most responses. wide_etcd.py has the same verbs."""
import base64
import json
import socket
import zlib

GZIP = "Accept-Encoding: gzip\r\n"
TIMEOUT_S = 60
TXN_OPERATIONS = 64  # Consul 1.8 accepts no more.


def connect(address, tls=None, session=None):
    sock = socket.create_connection(address, TIMEOUT_S)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return tls.wrap_socket(sock, session=session) if tls else sock


def batches(items):
    items = list(items)
    return [items[at : at + TXN_OPERATIONS] for at in range(0, len(items), TXN_OPERATIONS)]


class Connection:
    def __init__(self, address, tls=None, session=None):
        self.sock = connect(address, tls, session)
        self.file = self.sock.makefile("rb", 1 << 16)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.file.close()
        self.sock.close()


class ConsulClient(Connection):
    """Has one request at a time. A refusal raises ValueError."""

    def __init__(self, address, tls=None, session=None, token=""):
        super().__init__(address, tls, session)
        self.token = token
        self.index = 0  # of the last response
        self.watched = None

    def send(self, method, path, body=b"", headers=""):
        if not isinstance(body, bytes):
            body = json.dumps(body).encode()
        if self.token:
            headers += f"X-Consul-Token: {self.token}\r\n"
        head = f"{method} /v1{path} HTTP/1.1\r\nHost: consul\r\nContent-Length: {len(body)}\r\n"
        self.sock.sendall(f"{head}{headers}\r\n".encode() + body)

    def _read_chunks(self):
        chunks = []
        while size := int(self.file.readline(), 16):
            chunks.append(self.file.read(size))
            self.file.readline()
        self.file.readline()
        return b"".join(chunks)

    def receive(self):
        """Returns the body of the next response."""
        status, headers = self.file.readline()[9:12], {}
        if not status:
            raise ValueError("the agent has closed the connection")
        while (line := self.file.readline()) not in (b"\r\n", b""):
            name, _, value = line.partition(b":")
            headers[name.lower()] = value.strip()
        if b"content-length" in headers:
            body = self.file.read(int(headers[b"content-length"]))
        else:
            body = self._read_chunks()
        self.index = int(headers.get(b"x-consul-index", 0))
        if status not in (b"200", b"404"):
            raise ValueError("status %s: %r" % (status.decode(), body[:300]))
        if headers.get(b"content-encoding") == b"gzip":
            return zlib.decompress(body, 31)
        return body

    def __call__(self, *request, **options):
        self.send(*request, **options)
        return self.receive()

    def json(self, *request):
        return json.loads(self(*request) or "[]")

    def transact(self, records):
        """Writes (kind, record) pairs of growth_records.py."""
        for batch in batches(records):
            self("PUT", "/txn", [{kind: {"Verb": "set", **record}} for kind, record in batch])

    # --- keys ---

    @staticmethod
    def put_request(name, value):
        """Returns the arguments for send()."""
        return "PUT", "/kv/" + name, value

    @staticmethod
    def txn_request(pairs, separators=(", ", ": ")):
        operations = [
            {"KV": {"Verb": "set", "Key": name, "Value": base64.b64encode(value).decode()}}
            for name, value in pairs
        ]
        return "PUT", "/txn", json.dumps(operations, separators=separators).encode()

    def put(self, name, value, query=""):
        if self("PUT", f"/kv/{name}{query}", value).strip() != b"true":
            raise ValueError(f"the write of {name}{query} was refused")

    def put_many(self, pairs):
        for batch in batches(pairs):
            self(*self.txn_request(batch))

    def get(self, name, mode="", headers=""):
        return self("GET", f"/kv/{name}?{mode}", headers=headers)

    def cas(self, name, value):
        self.get(name)
        self.put(name, value, f"?cas={self.index}")

    def list(self, prefix, mode="recurse", headers=""):
        return self.get(prefix, mode, headers)

    def delete(self, name, tree=False):
        self("DELETE", "/kv/" + name + ("?recurse" if tree else ""))

    @staticmethod
    def entries(response):
        """Decodes the response of get() or list() to {name: value}."""
        return {
            entry["Key"]: base64.b64decode(entry["Value"] or "")
            for entry in json.loads(response or "[]")
        }

    @staticmethod
    def names(response):
        """Decodes the response of list() in the mode `keys`."""
        return json.loads(response or "[]")

    # --- sessions and locks ---

    def session(self):
        body = {"TTL": "1h", "LockDelay": "0s", "NodeChecks": []}
        return self.json("PUT", "/session/create", body)["ID"]

    def has_session(self, session):
        return bool(self.json("GET", "/session/info/" + session))

    def renew(self, session):
        if session.encode() not in self("PUT", "/session/renew/" + session):
            raise ValueError("the session has ended")

    def destroy(self, session):
        self("PUT", "/session/destroy/" + session)

    def lock(self, name, session):
        self.put(name, b"", "?acquire=" + session)

    def unlock(self, name, session):
        self.put(name, b"", "?release=" + session)

    def is_locked(self, prefix):
        return b'"Session"' in self.list(prefix)

    # --- watches ---

    def watch(self, name, tree=False):
        """Starts to wait for a change, which receive() returns."""
        self.watch_path(f"/kv/{name}?" + ("recurse" if tree else ""))

    def watch_path(self, path, headers=""):
        if self.watched != path:
            self.watched = path
            self("GET", path)
        self.send("GET", f"{path}&index={self.index}", headers=headers)

    changes = entries
