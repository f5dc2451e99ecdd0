"""Imitates the members of Patroni clusters: their requests, and their REST API."""
import asyncio
import email.utils
import json
import time

from .names import PATRONI_USER_AGENT, SCOPES, TAGS, UUIDS
from .outside import serve
from .request import delete, get, put


class ImitatedMember:
    """A member that lags, responds slowly and stops at random during the storm."""

    def __init__(self, swarm, agent, scope):
        self.swarm, self.agent, self.scope = swarm, agent, scope
        self.port = 8008 + SCOPES.index(scope)
        self.url = "http://%s:%d/" % (agent.address, self.port)
        self.role, self.session, self.registered = "replica", None, None
        self.position, self.timeline, self.standby = 1, 1, ""
        self.ttl = 10  # Patroni gives its session half of this time.
        self.token = swarm.management_token
        self.last_seen = 0  # when it has last read the cluster's keys
        self.is_stopping = False  # Its loop has ended, and its REST API hangs.
        self.database = None  # Only a member with a fence has one.

    def file_definition(self, dice):
        """Returns a service for the agent's configuration that checks this member."""
        tie = {"patroni-leader-key": "service/%s/leader" % self.scope}
        role = dice.one("primary", "replica")
        service = {"name": "db", "id": "file", "tags": [role], "port": self.port}
        service["check"] = {"http": self.url + role, "interval": "1s"}
        return service | dice.fields(meta=tie | {"patroni-member": self.agent.name})

    async def respond(self, reader, writer):
        path = (await reader.readuntil(b"\r\n\r\n")).split()[1].decode()
        while self.is_stopping:
            await asyncio.sleep(0.1)
        names = "location", "received_location", "replayed_location"
        row = {"application_name": self.standby, "state": "streaming", "sync_state": "sync"}
        body = {"state": "running", "role": self.role, "timeline": self.timeline}
        body |= {"xlog": dict.fromkeys(names, self.position), "replication": [row]}
        body["patroni"] = {"version": "4.0.7", "scope": self.scope, "name": self.agent.name}
        body["dcs_last_seen"] = self.last_seen
        status = 200 if path in ("/patroni", "/" + self.role) else 503
        if self.swarm.storming:
            if self.swarm.dice.chance(0.05):
                body["patroni"]["name"] = "another"  # Another member has taken the address.
            await self.swarm.dice.pause(2)
        head = "HTTP/1.0 %d X\r\nDate: %s" % (status, email.utils.formatdate(usegmt=True))
        writer.write(("%s\r\n\r\n%s" % (head, json.dumps(body))).encode())

    async def send(self, request):
        request.headers["user-agent"] = PATRONI_USER_AGENT
        request.headers["x-consul-token"] = self.token
        return await self.swarm.call(self.agent, request)

    async def write(self, key, value, **query):
        return await self.send(put("kv/service/%s/%s" % (self.scope, key), value, **query))

    async def cycle(self, dice):
        """Runs one iteration of Patroni's loop."""
        name = self.agent.name
        if not self.session or not await self.send(put("session/renew/" + self.session)):
            body = {
                "Name": self.scope + "-" + name,
                "TTL": "%ds" % (self.ttl // 2),
                "Behavior": "delete",
            }
            created = await self.send(
                put("session/create", body | {"Checks": [], "LockDelay": "1ms"})
            )
            self.session = created and created["ID"]
            self.swarm.pools[self.scope + name].append(self.session or UUIDS[0])
            return
        # The servers may delay this read while the lock is free.
        if await self.send(get("kv/service/%s/" % self.scope, recurse="", consistent="")):
            self.last_seen = int(time.time())
        leads = await self.write("leader", name.encode(), acquire=self.session)
        if leads and self.role != "primary":
            self.swarm.timelines[self.scope] += 1
            self.standby = dice.choice(self.swarm.agents).name
            config = dice.one({}, {}, {"pause": True}, {"standby_cluster": {"host": "h"}})
            config |= dice.fields(failsafe_mode=True, retry_timeout=3)
            if self.database:
                config["failsafe_mode"] = dice.chance(0.9)
            config["synchronous_mode_strict"] = dice.chance(0.8)
            config["proconsul"] = {"early_failover": 3, "max_replica_lag": "1s"}
            await self.write("config", config | {"loop_wait": 1, "synchronous_mode": True})
            await self.write("sync", {"leader": name, "sync_standby": self.standby})
            await self.write_topology(dice)
        is_demoted = self.swarm.storming and dice.chance(0.1)  # It keeps the lock meanwhile.
        self.role = "primary" if leads and not is_demoted else "replica"
        if self.database:
            self.database.take_role(self.role)
        if leads or dice.chance(0.3) or not self.swarm.storming:
            self.position, self.timeline = (
                self.swarm.position << 20,
                self.swarm.timelines[self.scope],
            )
        await self.publish(leads)

    async def write_topology(self, dice):
        """Lists the members for the fences, and the timelines, of which some are abandoned."""
        members = [one for all_of_host in self.swarm.members_of.values() for one in all_of_host]
        running = [one for one in members if one.scope == self.scope and one.session]
        await self.write("failsafe", {one.agent.name: one.url + "patroni" for one in running})
        reason = dice.one("no recovery target specified", "before 2027-01-09 14:00:00+00")
        timelines = range(1, self.swarm.timelines[self.scope])
        await self.write("history", [[n, self.swarm.position << 20, reason] for n in timelines])

    async def change_ttl(self, dice):
        """A session's TTL is fixed, so Patroni replaces its session, and takes its lock again."""
        self.ttl = dice.choice([ttl for ttl in (10, 12, 14) if ttl != self.ttl])
        await self.send(put("session/destroy/" + self.session))
        self.session = None
        await self.cycle(dice)

    async def release(self):
        """Returns whether the member has deleted the leader key, as Patroni does when it stops."""
        self.role = "replica"
        return await self.send(delete("kv/service/%s/leader" % self.scope))

    async def publish(self, leads):
        """Writes the member's keys, and registers its service if the role has changed."""
        name, address = self.agent.name, self.agent.address
        state = {"role": self.role, "state": "running", "version": "4.0.7"}
        state |= {"conn_url": "postgres://%s:%d/postgres" % (address, self.port)}
        state |= {"api_url": self.url + "patroni", "timeline": self.timeline}
        state |= {"xlog_location": self.position, "replication_state": "streaming"}
        await self.write("members/" + name, state, acquire=self.session)
        if leads:
            await self.write("status", {"optime": self.position})
        if self.registered != self.role:
            self.registered = self.role
            service = {"Name": self.scope, "ID": self.scope + "/" + name, "Port": self.port}
            service["Address"] = address
            service["Tags"] = TAGS[:2] if self.role == "primary" else ["replica"]
            service["Check"] = {"HTTP": self.url + self.role, "Interval": "1s"}
            await self.send(put("agent/service/register", service))

    async def run(self, dice):
        if self.database:
            self.database.start_fence()
        while True:
            async with await serve(self.respond, self.agent.address, self.port):
                while not (self.swarm.storming and dice.chance(0.08)):
                    if self.swarm.storming and self.session and dice.chance(0.05):
                        await self.change_ttl(dice)
                    if not self.is_stopping:
                        await self.cycle(dice)
                    await asyncio.sleep(1.5)
            if self.role == "primary" and dice.chance(0.5):
                await self.send(
                    delete("kv/service/%s/%s" % (self.scope, dice.one("leader", "")), recurse="")
                )
            self.registered = None
            await asyncio.sleep(dice.one(1, 5, 12))
