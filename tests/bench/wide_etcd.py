"""The client of etcd's gRPC API for the benchmark `wide`, with the verbs of wide_consul.py.

A gRPC library would add more time than etcd takes. The numbers in the messages are those of the
fields in etcd's rpc.proto, kv.proto and v3lock.proto."""
import struct

from wide_consul import Connection, batches

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, RST_STREAM, SETTINGS, PING, WINDOW_UPDATE = 0, 1, 3, 4, 6, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
INITIAL_WINDOW_SIZE = 4
DEFAULT_WINDOW, OUR_WINDOW, FRAME_BYTES_MAX = 65535, 1 << 30, 16384
LENGTH_DELIMITED = 2
PREFIX_BYTES = 5  # before each message of gRPC


def varint(number):
    if number < 128:
        return bytes([number])
    return bytes([number & 127 | 128]) + varint(number >> 7)


def message(values):
    """Encodes {a field's number: its value} as Protocol Buffers."""
    parts = []
    for number, value in values.items():
        if isinstance(value, int):
            parts += varint(number << 3), varint(value)
        else:
            data = value.encode() if isinstance(value, str) else value
            parts += varint(number << 3 | LENGTH_DELIMITED), varint(len(data)), data
    return b"".join(parts)


def read_varint(data, at):
    """Returns the number, and the position after it."""
    value = shift = 0
    while data[at] & 128:
        value, shift, at = value | (data[at] & 127) << shift, shift + 7, at + 1
    return value | data[at] << shift, at + 1


def decode(data):
    """Yields the number and the value of each field of a message."""
    at = 0
    while at < len(data):
        tag, at = read_varint(data, at)
        value, at = read_varint(data, at)
        if tag & 7 == LENGTH_DELIMITED:
            value, at = data[at : at + value], at + value
        yield tag >> 3, value


def fields(data):
    return dict(decode(data))


def repeated(data, wanted):
    """Returns the fields of each message in a repeated field."""
    return [fields(value) for number, value in decode(data) if number == wanted]


def frame(kind, flags, stream, payload=b""):
    return struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload


def header_block(method):
    headers = {
        ":method": "POST",
        ":scheme": "http",
        ":path": method if method[0] == "/" else "/etcdserverpb." + method,
        ":authority": "etcd",
        "content-type": "application/grpc",
        "te": "trailers",
    }
    literals = (f"\0{len(name):c}{name}{len(value):c}{value}" for name, value in headers.items())
    return "".join(literals).encode()


def range_end(folder):
    return folder[:-1] + "0"  # That character follows the slash.


class GrpcConnection(Connection):
    """Has one call at a time, and ignores the headers of responses. A refusal raises ValueError."""

    def __init__(self, address, tls=None, session=None):
        super().__init__(address, tls, session)
        self.stream = -1
        self.streaming = None  # the method of a call that accepts further messages
        self.window = self.stream_window = self.initial_window = DEFAULT_WINDOW
        self.unacknowledged = 0
        settings = frame(SETTINGS, 0, 0, struct.pack(">HI", INITIAL_WINDOW_SIZE, OUR_WINDOW))
        update = frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", OUR_WINDOW))
        self.sock.sendall(PREFACE + settings + update)
        if not tls:
            self._read_frame()  # etcd's multiplexer of protocols expects the settings first.

    def _read_frame(self):
        """Returns the kind, flags and payload of a frame, or no kind for other streams."""
        head = self.file.read(9)
        if len(head) < 9:
            raise ValueError("etcd has closed the connection")
        first, flags, stream = struct.unpack(">IBI", head)
        kind, payload = first & 255, self.file.read(first >> 8)
        if kind == DATA:
            self.unacknowledged += len(payload)
            if self.unacknowledged > OUR_WINDOW // 4:
                update = struct.pack(">I", self.unacknowledged)
                self.sock.sendall(frame(WINDOW_UPDATE, 0, 0, update))
                self.unacknowledged = 0
        elif kind == SETTINGS and not flags & ACK:
            self.sock.sendall(frame(SETTINGS, ACK, 0))
            settings = dict(struct.iter_unpack(">HI", payload))
            self.initial_window = settings.get(INITIAL_WINDOW_SIZE, self.initial_window)
        elif kind == PING and not flags & ACK:
            self.sock.sendall(frame(PING, ACK, 0, payload))
        elif kind == WINDOW_UPDATE and stream == 0:
            self.window += int.from_bytes(payload, "big")
        elif kind == WINDOW_UPDATE and stream == self.stream:
            self.stream_window += int.from_bytes(payload, "big")
        return (kind, flags, payload) if stream == self.stream else (None, 0, b"")

    def send(self, method, body, streams=False):
        out, body = b"", struct.pack(">BI", 0, len(body)) + body
        if self.streaming != method:
            self.stream, self.stream_window = self.stream + 2, self.initial_window
            self.streaming = method if streams else None
            out = frame(HEADERS, END_HEADERS, self.stream, header_block(method))
        at = 0
        while at < len(body):
            size = min(len(body) - at, FRAME_BYTES_MAX, self.window, self.stream_window)
            if size <= 0:
                self.sock.sendall(out)
                out = b""
                self._read_frame()
                continue
            flags = END_STREAM if at + size == len(body) and not streams else 0
            out += frame(DATA, flags, self.stream, body[at : at + size])
            at += size
            self.window -= size
            self.stream_window -= size
        self.sock.sendall(out)

    def receive(self):
        """Returns the next message."""
        data = bytearray()
        while len(data) < PREFIX_BYTES + int.from_bytes(data[1:PREFIX_BYTES], "big"):
            kind, flags, payload = self._read_frame()
            if kind == DATA:
                data += payload
            elif kind == RST_STREAM or (kind == HEADERS and flags & END_STREAM):
                raise ValueError("etcd has ended the call: %r" % payload)
        return bytes(data[PREFIX_BYTES:])

    def __call__(self, method, values=None, streams=False):
        self.send(method, message(values or {}), streams)
        return self.receive()


class EtcdClient(GrpcConnection):
    # --- keys ---

    @staticmethod
    def put_request(name, value):
        """Returns the arguments for send()."""
        return "KV/Put", message({1: name, 2: value})

    @staticmethod
    def txn_request(pairs, separators=None):
        puts = (message({2: message({1: name, 2: value})}) for name, value in pairs)
        return "KV/Txn", b"".join(message({2: put}) for put in puts)

    def put(self, name, value):
        self("KV/Put", {1: name, 2: value})

    def put_many(self, pairs):
        for batch in batches(pairs):
            self.send(*self.txn_request(batch))
            self.receive()

    def get(self, name, mode="", headers=""):
        return self("KV/Range", {1: name, 7: int(mode == "stale")})

    def _put_if(self, comparison, put):
        response = self("KV/Txn", {1: message(comparison), 2: message({2: message(put)})})
        if not fields(response).get(2):
            raise ValueError(f"the write of {put[1]} was refused")

    def cas(self, name, value):
        revision = fields(fields(self.get(name))[2])[3]
        self._put_if({2: 2, 3: name, 6: revision}, {1: name, 2: value})

    def list(self, prefix, mode="recurse", headers=""):
        return self("KV/Range", {1: prefix, 2: range_end(prefix), 8: int(mode == "keys")})

    def delete(self, name, tree=False):
        self("KV/DeleteRange", {1: name, 2: range_end(name) if tree else ""})

    @staticmethod
    def entries(response):
        """Decodes the response of get() or list() to {name: value}."""
        return {entry[1].decode(): entry.get(5, b"") for entry in repeated(response, 2)}

    def names(self, response):
        return [*self.entries(response)]

    # --- leases and locks ---

    def session(self):
        return fields(self("Lease/LeaseGrant", {1: 3600}))[2]

    def has_session(self, session):
        return 4 in fields(self("Lease/LeaseTimeToLive", {1: session}))

    def renew(self, session):
        if not fields(self("Lease/LeaseKeepAlive", {1: session}, streams=True)).get(3):
            raise ValueError("the lease has ended")

    def destroy(self, session):
        self("Lease/LeaseRevoke", {1: session})

    def lock(self, name, session):
        self._put_if({2: 1, 3: name, 5: 0}, {1: name, 3: session})

    def unlock(self, name, session):
        self.delete(name)

    def is_locked(self, prefix):
        return bool(self.entries(self("KV/Range", {1: prefix, 2: prefix + "0"})))

    # --- watches ---

    def watch(self, name, tree=False):
        """Starts to wait for a change, which receive() returns."""
        if not self.streaming:
            watched = {1: name, 2: range_end(name) if tree else ""}
            self("Watch/Watch", {1: message(watched)}, streams=True)

    @staticmethod
    def changes(response):
        entries = (fields(event[2]) for event in repeated(response, 11))
        return {entry[1].decode(): entry.get(5, b"") for entry in entries}
