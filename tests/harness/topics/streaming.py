"""Subscribes to the health of a service over gRPC, as the agents of Consul 1.10 and later do."""
import queue
import select
import socket
import ssl
import threading
from collections.abc import Iterator
from typing import Any

import grpc
import h2.config
import h2.connection
import h2.events
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

from harness.acl import MASTER
from harness.agent import SERVER_PORT, Agent

PATH = "/subscribe.StateChangeSubscription/Subscribe"
UNAVAILABLE = 14
# Each field is NUMBER:NAME[:TYPE]. The default type is string, and * marks a repeated field.
SCHEMA = {
    "Request": "1:Topic:int 2:Key 3:Token 4:Index:int 5:Datacenter 10:Subject:Subject",
    "Subject": "1:Key 2:Namespace 3:Partition 4:Peer",
    "Event": "1:Index:int 2:End:int 3:New:int 4:Batch:Batch 10:Update:Update",
    "Batch": "1:Events:*Event",
    "Update": "1:Op:int 2:Instance:Instance",
    "Instance": "1:Node:Node 2:Service:Service 3:Checks:*Check",
    "Node": (
        "1:ID 2:Node 3:Address 4:Datacenter 5:TaggedAddresses:*Pair 6:Meta:*Pair "
        "10:Locality:Locality"
    ),
    "Service": (
        "2:ID 3:Service 4:Tags:* 5:Address 6:Meta:*Pair 7:Port:int 8:Weights:Weights "
        "15:TaggedAddresses:*Tagged"
    ),
    "Check": (
        "1:Node 2:CheckID 3:Name 4:Status 5:Notes 6:Output 7:ServiceID 8:ServiceName "
        "9:ServiceTags:* 15:Interval 16:Timeout"
    ),
    "Locality": "1:Region 2:Zone",
    "Pair": "1:key 2:value",
    "Tagged": "1:key 2:value:Address",
    "Address": "1:Address 2:Port:int",
    "Weights": "1:Passing:int 2:Warning:int",
}


def message_classes() -> list[Any]:
    field_of = descriptor_pb2.FieldDescriptorProto
    file = descriptor_pb2.FileDescriptorProto(
        name="subscribe.proto", package="test", syntax="proto3"
    )
    for name, fields in SCHEMA.items():
        message = file.message_type.add(name=name)
        for number, field, kind in ((text + ":").split(":")[:3] for text in fields.split()):
            added = message.field.add(
                name=field,
                number=int(number),
                label=field_of.LABEL_REPEATED if "*" in kind else field_of.LABEL_OPTIONAL,
                type={"": field_of.TYPE_STRING, "int": field_of.TYPE_UINT32}.get(
                    kind.lstrip("*"), field_of.TYPE_MESSAGE
                ),
            )
            if added.type == field_of.TYPE_MESSAGE:
                added.type_name = ".test." + kind.lstrip("*")
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return [
        message_factory.MessageFactory(pool).GetPrototype(
            pool.FindMessageTypeByName("test." + name)
        )
        for name in ("Request", "Event")
    ]


Request, Event = message_classes()


def connect(
    server: Agent, context: ssl.SSLContext | None = None, source: str = ""
) -> socket.socket:
    """Connects to the server port and selects gRPC, as a Consul agent does."""
    link = socket.create_connection((server.address, SERVER_PORT), 60, (source, 0))
    if context:
        link.sendall(b"\x03")
        link = context.wrap_socket(link)
    link.sendall(b"\x08")
    return link


def greets(server: Agent, context: ssl.SSLContext | None = None, source: str = "") -> bool:
    """Returns whether the server begins HTTP/2 on a new connection."""
    try:
        with connect(server, context, source) as link:
            return link.recv(9)[3:4] == b"\x04"
    except OSError:
        return False


def messages(data: bytes) -> Iterator[Any]:
    """Splits a body into events, and ignores an incomplete one at the end."""
    while len(data) >= 5 + (size := int.from_bytes(data[1:5], "big")):
        yield Event.FromString(data[5 : 5 + size])
        data = data[5 + size :]


class Peer:
    """An HTTP/2 connection that never opens the window of a stream, so each receives at most 64
    KiB. The methods raise ConnectionError if the server has closed the connection."""

    def __init__(
        self, server: Agent, source: str = "", context: ssl.SSLContext | None = None
    ) -> None:
        self.link = connect(server, context, source)
        self.session = h2.connection.H2Connection(h2.config.H2Configuration())
        self.bodies: dict[int, bytes] = {}
        self.statuses: dict[int, int] = {}
        self.resets: dict[int, int] = {}
        self.session.initiate_connection()
        self.session.increment_flow_control_window(1 << 30)
        self.ping()

    def __enter__(self) -> "Peer":
        return self

    def __exit__(self, *_: object) -> None:
        self.link.close()

    def subscribe(
        self,
        key: str,
        complete: bool = True,
        index: int = 0,
        repeated: bool = False,
        token: str = MASTER,
    ) -> int:
        """Queues a call, and returns its stream. An agent of Consul 1.15 or later marks a call as
        `repeated` after a refusal."""
        stream: int = self.session.get_next_available_stream_id()
        request = Request(Topic=1, Key=key, Index=index, Token=token).SerializeToString()
        headers = [(":method", "POST"), (":scheme", "http"), (":authority", "s"), (":path", PATH)]
        if repeated:
            headers.append(("grpc-previous-rpc-attempts", "1"))
        self.session.send_headers(stream, headers)
        self.session.send_data(
            stream, len(request).to_bytes(5, "big") + request, end_stream=complete
        )
        return stream

    def _exchange(self) -> list[Any]:
        """Sends what is queued, and waits for input. Records its events, and returns them."""
        self.link.sendall(self.session.data_to_send())
        if not (data := self.link.recv(1 << 20)):
            raise ConnectionError("the server has closed the connection")
        events: list[Any] = self.session.receive_data(data)
        for event in events:
            if isinstance(event, h2.events.DataReceived):
                self.bodies[event.stream_id] = self.bodies.get(event.stream_id, b"") + event.data
            elif isinstance(event, h2.events.StreamReset):
                self.resets[event.stream_id] = event.error_code
            elif b"grpc-status" in (headers := dict(getattr(event, "headers", ()))):
                self.statuses[event.stream_id] = int(headers[b"grpc-status"])
        return events

    def ping(self) -> "Peer":
        """Sends what is queued, records what has arrived, and returns this object."""
        self.session.ping(bytes(8))
        while not any(isinstance(one, h2.events.PingAckReceived) for one in self._exchange()):
            pass
        return self

    def wait_response(self, stream: int) -> list[Any]:
        """Waits for the call's first data or its end. Returns the events so far."""
        while stream not in self.bodies and stream not in self.statuses:
            self._exchange()
        return list(messages(self.bodies.get(stream, b"")))

    def wait_status(self, stream: int) -> int:
        while stream not in self.statuses:
            self._exchange()
        return self.statuses[stream]

    def wait_closed(self) -> None:
        """Waits until the server closes the connection, and discards its last input."""
        while self.link.recv(65536):
            pass

    def is_served(self, key: str) -> bool:
        stream = self.subscribe(key)
        self.wait_response(stream)
        return stream in self.bodies


def sends_away(server: Agent, context: ssl.SSLContext | None = None) -> bool:
    """Returns whether the server makes an agent of Consul 1.15 or later move to another one. For
    that, it must complete the handshake and end the call, without sending any data."""
    with Peer(server, server.site.network + "200", context) as peer:
        stream = peer.subscribe("pg", repeated=True)
        return not peer.wait_response(stream) and peer.statuses[stream] == UNAVAILABLE


class Subscriber:
    """A gRPC channel that tries `servers` in order. It goes through local proxies, which send the
    protocol byte."""

    def __init__(self, *servers: Agent, context: ssl.SSLContext | None = None) -> None:
        self.listeners = [socket.create_server(("127.0.0.1", 0)) for _ in servers]
        for listener, server in zip(self.listeners, servers):
            threading.Thread(
                target=self.proxy, args=(listener, server, context), daemon=True
            ).start()
        self.channel = grpc.insecure_channel(
            "ipv4:" + ",".join("%s:%d" % one.getsockname() for one in self.listeners),
            [("grpc.enable_http_proxy", 0), ("grpc.max_reconnect_backoff_ms", 1000)],
        )

    @staticmethod
    def proxy(listener: socket.socket, server: Agent, context: ssl.SSLContext | None) -> None:
        while listener.fileno() >= 0:
            try:
                with listener.accept()[0] as near, connect(server, context) as far:
                    while data := (source := select.select([near, far], [], [])[0][0]).recv(65536):
                        (far if source is near else near).sendall(data)
            except OSError:
                pass

    def __enter__(self) -> "Subscriber":
        return self

    def __exit__(self, *_: object) -> None:
        self.channel.close()
        for listener in self.listeners:
            listener.shutdown(socket.SHUT_RDWR)
            listener.close()

    def subscribe(self, path: str = PATH, **request: Any) -> "View":
        method = self.channel.unary_stream(path, Request.SerializeToString, Event.FromString)
        return View(
            method(Request(**{"Topic": 1, "Token": MASTER, **request}), wait_for_ready=True)
        )


class View:
    """The instances that a subscription has delivered, by node and service ID."""

    def __init__(self, call: Any) -> None:
        self.instances: dict[str, Any] = {}
        self.events: queue.Queue[Any] = queue.Queue()
        self.index = 0
        threading.Thread(target=self.receive, args=(call,), daemon=True).start()

    def receive(self, call: Any) -> None:
        try:
            for event in call:
                self.events.put(event)
        except grpc.RpcError as error:
            self.events.put(error)

    def next(self) -> Any:
        event = self.events.get(timeout=60)
        assert not isinstance(event, grpc.RpcError), event
        for update in (
            one.Update for one in (event, *event.Batch.Events) if one.HasField("Update")
        ):
            key = update.Instance.Node.Node + "/" + update.Instance.Service.ID
            if update.Op:
                del self.instances[key]
            else:
                self.instances[key] = update.Instance
        self.index = event.Index
        return event

    def snapshot(self) -> "View":
        while not self.next().End:
            pass
        assert self.index > 0
        return self

    def error(self) -> tuple[str, str]:
        error = self.events.get(timeout=60)
        return error.code().name, error.details()

    def primaries(self) -> list[int]:
        """Filters as an agent does for master.SERVICE.service.consul."""
        return sorted(
            int(one.Node.Node[-1])
            for one in self.instances.values()
            if "master" in one.Service.Tags
            and all(check.Status != "critical" for check in one.Checks)
        )
