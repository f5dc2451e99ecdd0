"""The clients. Each listed function sends requests to one agent in its own manner."""
import asyncio
import contextlib
import socket
import struct

import dns.message
import h2.connection
import h2.errors
import h2.events
import msgpack

from harness.topics import streaming

from . import api
from .dice import listed
from .names import ALIAS, KEYS, SCOPES, SERVICES, TAGS
from .request import Request, connection, delete, get, put, read_response

CLIENTS = {}


# --- HTTP/1.1 ---


async def receive(swarm, agent, reader, requests):
    for request in requests:
        if request.endless:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(read_response(reader), 4)
            return
        async with swarm.must_end(agent, request):
            swarm.learn(agent, request, *await read_response(reader))


@listed(CLIENTS, 8)
async def orderly(swarm, dice, agent):
    async with swarm.connect(dice, agent) as (reader, writer):
        for request in swarm.requests(dice, agent, 3):
            writer.write(request.wire(dice.chance(0.1)))
            await receive(swarm, agent, reader, [request])
            if request.endless:
                return


@listed(CLIENTS, 2)
async def pipelining(swarm, dice, agent):
    requests = swarm.requests(dice, agent, 6)
    async with swarm.connect(dice, agent) as (reader, writer):
        writer.write(b"".join(request.wire() for request in requests))
        if dice.chance(0.2) and writer.can_write_eof():
            writer.write_eof()
        await receive(swarm, agent, reader, requests)


@listed(CLIENTS, 4)
async def impatient(swarm, dice, agent):
    """Disconnects without reading a response, and sometimes in the middle of a request."""
    data = b"".join(request.wire() for request in swarm.requests(dice, agent, 2))
    async with swarm.connect(dice, agent, window=dice.one(0, 2048)) as (_, writer):
        writer.write(data[: dice.randrange(len(data))] if dice.chance(0.1) else data)
        await dice.pause(dice.one(0.02, 3))


@listed(CLIENTS, 2)
async def slow(swarm, dice, agent):
    requests = swarm.requests(dice, agent, 3)
    data = b"".join(request.wire(dice.chance(0.3)) for request in requests)
    cut = dice.randrange(len(data))
    async with swarm.connect(dice, agent, window=16384) as (reader, writer):
        for part in data[:cut], data[cut:]:
            writer.write(part)
            await dice.pause(8)
        await receive(swarm, agent, reader, requests)


@listed(CLIENTS, 2)
async def conflicting(swarm, dice, agent):
    """Pipelines a write behind a blocking query, which another write of that object then wakes."""
    read, writes = api.conflicting_requests(swarm, dice)
    await swarm.call(agent, writes[0])
    await swarm.call(agent, read)
    swarm.make_blocking(dice, agent, read)
    requests = [read, dice.choice(writes)]
    for request in requests:
        swarm.prepare(agent, request)
    async with swarm.connect(dice, agent) as (reader, writer):
        writer.write(b"".join(request.wire() for request in requests))
        await dice.pause(1)
        await swarm.call(agent, dice.choice(writes))
        await receive(swarm, agent, reader, requests)


async def send_or_abandon(swarm, dice, agent, request):
    async with swarm.connect(dice, agent) as (reader, writer):
        swarm.counts["http"] += 1
        writer.write(request.wire())
        await dice.pause(1)
        if dice.chance(0.7):
            await receive(swarm, agent, reader, [request])


@listed(CLIENTS, 0.3)
async def crowd(swarm, dice, agent):
    """Sends one request on many connections, and abandons some of them."""
    (request,) = swarm.requests(dice, agent, 1)
    for _ in range(dice.one(5, 20) if request.method == "GET" else 3):
        swarm.spawn(send_or_abandon(swarm, dice.fork(), agent, request))


@listed(CLIENTS, 0.5)
async def equal_watchers(swarm, dice, agent):
    """Sends equal blocking queries with several tokens, before and after writes that wake them."""
    read, writes = api.conflicting_requests(swarm, dice)
    if dice.chance(0.2):
        read = get("kv/large/", recurse="")
        writes = [put("kv/large/%d" % number, bytes(500_000)) for number in range(2)]
        writes.append(delete("kv/large/", recurse=""))
    await swarm.call(agent, read)
    swarm.make_blocking(dice, agent, read)
    for write in writes:
        for _ in range(dice.one(3, 8)):
            request = get(read.path, **read.query)
            request.headers["x-consul-token"] = swarm.token(dice)
            request.headers["accept-encoding"] = dice.one("gzip", "identity")
            swarm.spawn(send_or_abandon(swarm, dice.fork(), agent, request))
        await dice.pause(0.3)
        await swarm.call(agent, write)


@listed(CLIENTS, 0.1)
async def stalled_transfers(swarm, dice, agent):
    """Begins several long listings, backups or restores. They stall, and some then continue."""
    backup = swarm.pools["snapshot"][-1]
    request = dice.one(get("kv/large/", recurse=""), get("snapshot"), put("snapshot", backup))
    if request.path == "kv/large/":
        for number in range(5):
            await swarm.call(agent, put("kv/large/%d" % number, bytes(500_000), cas=0))

    async def stall(own):
        swarm.prepare(agent, request, finishes=False)
        async with swarm.connect(own, agent, window=16384) as (reader, writer):
            writer.write(request.wire()[:-1] if request.body else request.wire())
            await asyncio.sleep(own.one(0.1, 3, 12))
            if not request.body and own.chance(0.5):
                await receive(swarm, agent, reader, [request])

    await asyncio.wait([swarm.spawn(stall(dice.fork())) for _ in range(dice.one(1, 6))])
    await swarm.call(agent, delete("kv/large/", recurse=""))


@listed(CLIENTS, 0.5)
async def misdirected(swarm, dice, agent):
    """Connects to any port with the wrong protocol or with none, as a port scanner does."""
    port = dice.choice([name for name, number in agent.ports.items() if number > 0])
    swarm.counts["other"] += 1
    async with connection(agent.endpoint(port), reset=dice.chance(0.5)) as (_, writer):
        writer.write(dice.one(b"", b"GET / HTTP/1.0\r\n\r\n", b"HELO a.example\r\n"))
        await dice.pause(12)


@listed(CLIENTS, 0.3)
async def tls_on_plain_port(swarm, dice, agent):
    swarm.counts["other"] += 1
    async with asyncio.timeout(dice.one(0.01, 3)):
        async with connection(agent.endpoint(), swarm.tls["http/1.1"], dice.chance(0.5)):
            swarm.fail("the plain port has accepted TLS", agent.name)


# --- HTTP/2 ---


class Http2Client:
    def __init__(self, writer):
        self.writer = writer
        self.session = h2.connection.H2Connection()
        self.session.initiate_connection()
        self.streams = {}  # stream ID: the request, and the response's headers and body
        self.unsent = {}  # stream ID: the rest of the request's body

    def begin(self, request):
        number = self.session.get_next_available_stream_id()
        head = {":method": request.method, ":path": request.target()}
        head |= {":scheme": "https", ":authority": "localhost"} | request.headers
        self.session.send_headers(number, list(head.items()))
        self.streams[number] = request, {}, bytearray()
        self.unsent[number] = request.payload()

    def cancel(self, number):
        self.session.reset_stream(number, h2.errors.ErrorCodes.CANCEL)
        del self.streams[number]

    def flush(self):
        """Sends as much as flow control allows."""
        for number in self.streams.keys() & self.unsent.keys():
            while size := min(self.session.local_flow_control_window(number), 16384):
                data = self.unsent.pop(number)
                self.session.send_data(number, data[:size], end_stream=len(data) <= size)
                if len(data) <= size:
                    break
                self.unsent[number] = data[size:]
        self.writer.write(self.session.data_to_send())

    def receive(self, data):
        """Yields the request, status, headers and body of each response that `data` completes."""
        for event in self.session.receive_data(data):
            number = getattr(event, "stream_id", 0)
            if number not in self.streams:
                continue
            request, headers, body = self.streams[number]
            if isinstance(event, h2.events.ResponseReceived):
                headers |= {name.decode(): value.decode() for name, value in event.headers}
            elif isinstance(event, h2.events.DataReceived):
                body += event.data
                self.session.acknowledge_received_data(event.flow_controlled_length, number)
            elif isinstance(event, h2.events.StreamEnded):
                del self.streams[number]
                yield request, int(headers[":status"]), headers, bytes(body)
            elif isinstance(event, h2.events.StreamReset):
                del self.streams[number]


@listed(CLIENTS, 3)
async def multiplexing(swarm, dice, agent):
    """Uses HTTP/2, and cancels some of the streams."""
    endpoint = agent.endpoint("https")
    options = {"reset": dice.chance(0.5), "remote": dice.chance(0.3)}
    async with connection(endpoint, swarm.tls["h2"], **options) as (reader, writer):
        client = Http2Client(writer)
        for request in swarm.requests(dice, agent, 8):
            client.begin(request)
        for number, (request, _, _) in list(client.streams.items()):
            if request.endless or dice.chance(0.2):
                client.flush()
                await dice.pause(1)
                client.cancel(number)
        while client.streams and not dice.chance(0.03):
            client.flush()
            oldest, _, _ = client.streams[min(client.streams)]
            async with swarm.must_end(agent, oldest):
                data = await reader.read(65536)
            if not data:
                return
            for response in client.receive(data):
                swarm.learn(agent, *response)


# --- Consul's RPC ---


def rpc_call(swarm, dice):
    """Returns the header and the body of a call that Consul's agents make."""
    key = dice.choice(KEYS)
    blocking = {"MinQueryIndex": int(swarm.indexes["kv/" + key]), "MaxQueryTime": 2 * 10**9}
    method, body = dice.one(
        ("KVS.Apply", {"Op": dice.one("set", "delete"), "DirEnt": {"Key": key, "Value": "v"}}),
        (dice.one("KVS.Get", "KVS.List"), {"Key": key} | blocking),
        ("Health.ServiceNodes", {"ServiceName": dice.choice(SERVICES)} | blocking),
        ("Session.Renew", {"SessionID": swarm.known(dice, "session")}),
        (dice.one("Status.Ping", "Catalog.ListNodes", "Missing.Method"), {}),
    )
    body |= {"Datacenter": dice.one("dc1", "dc1", "dc2"), "Token": swarm.token(dice)}
    swarm.counts["other"] += 1
    return msgpack.packb({"Seq": 1, "ServiceMethod": method}) + msgpack.packb(body)


@listed(CLIENTS, 2)
async def consul_rpc(swarm, dice, agent):
    """Makes calls on a plain connection or in yamux streams, and disconnects at any time."""
    if not agent.is_server:
        return
    plain, multiplexed = b"\x00", b"\x04"  # The first byte selects the protocol.
    syn, fin, rst = 1, 4, 8

    def frame(stream, flags, data=b""):
        return struct.pack(">BBHII", 0, 0, flags, 1 + 2 * stream, len(data)) + data

    calls = [rpc_call(swarm, dice) for _ in range(dice.randint(1, 5))]
    async with connection(agent.endpoint("server"), reset=dice.chance(0.5)) as (_, writer):
        if dice.chance(0.3):
            writer.write(plain + b"".join(calls))
        else:
            frames = [frame(stream, syn, call) for stream, call in enumerate(calls)]
            writer.write(multiplexed + b"".join(frames))
            await dice.pause(1)
            for stream in dice.some(range(len(calls))):
                writer.write(frame(stream, dice.one(fin, rst)))
        await dice.pause(4)


@listed(CLIENTS)
async def subscribing(swarm, dice, agent):
    """Subscribes to services over gRPC, cancels some subscriptions, and abandons the others."""
    if not agent.is_server:
        return
    async with connection(agent.endpoint("server"), reset=dice.chance(0.5)) as (_, writer):
        writer.write(b"\x08")  # This byte selects gRPC.
        client = Http2Client(writer)
        for service in dice.some(SERVICES):
            fields = dice.fields(Index=1, Datacenter=dice.one("dc1", "dc2"))
            call = streaming.Request(Topic=1, Key=service, Token=swarm.token(dice), **fields)
            body = call.SerializeToString()
            client.begin(Request("POST", streaming.PATH, len(body).to_bytes(5) + body))
            swarm.counts["other"] += 1
        client.flush()
        await dice.pause(5)
        for number in dice.some(client.streams):
            client.cancel(number)
        client.flush()
        await dice.pause(10)


# --- DNS ---


def question(swarm, dice):
    service, domain = dice.one(*SERVICES, "consul"), dice.one("", "", "dc1.", "dc2.") + "consul"
    name = dice.one(
        "%s%s.service.%s" % (dice.one("", dice.choice(TAGS) + "."), service, domain),
        "%s.%s.service.%s" % (dice.one("primary", "replica"), dice.choice(SCOPES), domain),
        "master.%s.service.%s" % (ALIAS, domain),
        "%s.query.%s" % (dice.one("q1", "q2", "geo-" + service), domain),
        "%s.node.%s" % (swarm.node(dice), domain),
        dice.one("a.example", "1.0.0.10.in-addr.arpa", "consul", "_web._tcp.service.consul"),
        "n%d.service.%s" % (dice.randrange(99), domain),
    )
    kind = "PTR" if "arpa" in name else dice.one("A", "A", "SRV", "AAAA", "ANY", "TXT", "SOA", "NS")
    swarm.counts["dns"] += 1
    return dns.message.make_query(name, kind, use_edns=dice.one(None, 0)).to_wire()


@listed(CLIENTS, 3)
async def dns_udp(swarm, dice, agent):
    with socket.socket(type=socket.SOCK_DGRAM) as link:
        for _ in range(dice.randint(1, 5)):
            link.sendto(question(swarm, dice), agent.endpoint("dns"))
        await dice.pause(1)


@listed(CLIENTS, 2)
async def dns_tcp(swarm, dice, agent):
    queries = [question(swarm, dice) for _ in range(dice.randint(1, 5))]
    async with connection(agent.endpoint("dns"), reset=dice.chance(0.5)) as (reader, writer):
        writer.write(b"".join(struct.pack(">H", len(query)) + query for query in queries))
        if dice.chance(0.2):
            writer.write_eof()
        await dice.pause(0.5)
        for _ in queries[dice.one(0, 0, 1, 5) :]:
            async with swarm.must_end(agent, Request("DNS", "/")):
                (size,) = struct.unpack(">H", await reader.readexactly(2))
                dns.message.from_wire(await reader.readexactly(size))


@listed(CLIENTS, 0.1)
async def dns_without_reading(swarm, dice, agent):
    """Sends more queries than may wait, and reads the responses late or never."""
    query = question(swarm, dice)
    async with connection(agent.endpoint("dns"), window=2048) as (_, writer):
        writer.transport.pause_reading()
        writer.write((struct.pack(">H", len(query)) + query) * dice.one(100, 1500))
        await dice.pause(10)
        writer.transport.resume_reading()
        await dice.pause(1)


@listed(CLIENTS, 0.1)
async def dns_unknown_names(swarm, dice, agent):
    """Asks for more missing names than an agent's mirror keeps."""
    with socket.socket(type=socket.SOCK_DGRAM) as link:
        for number in range(80):
            name = "n%d.%s.consul" % (number, dice.one("service", "node", "query"))
            link.sendto(dns.message.make_query(name, "A").to_wire(), agent.endpoint("dns"))
            swarm.counts["dns"] += 1
            await dice.pause(0.1)
