"""A Deployment with etcd and HAProxy. etcd is the "agent" of each server, and the other hosts have
none. Patroni connects to all servers, and the applications connect through HAProxy."""
import base64
import contextlib
import csv
import json
import os
import socket
from collections.abc import Iterator
from typing import Any

from harness.agent import Agent, Config
from harness.host import Host
from harness.patroni import PatroniCluster, require
from harness.topics.deployment import Deployment, poll
from harness.topics.isolation import Job
from harness.topics.recent_patroni import unpacked_from_debian_13

PEER_PORT, CLIENT_PORT, PROXY_PORT = 8300, 2379, 5432

# Patroni's example has `inter 3s fall 3 rise 2`. These checks remove a member within 2 s, like
# those of `proconsul site create`, and add one within 1 s. A retry would keep a client on the
# former primary for seconds after the route has moved.
HAPROXY = """
global
    maxconn 100
    nbthread 1
    stats socket %(directory)s/haproxy.socket
defaults
    mode tcp
    retries 0
    timeout client 30m
    timeout server 30m
    timeout connect 2s
    timeout check 5s
listen primary
    bind 127.0.0.1:%(port)d
    option httpchk GET /primary
    default-server inter 1s fall 2 rise 1 on-marked-down shutdown-sessions tcp-ut 5s
"""


@contextlib.contextmanager
def recent_etcd() -> Iterator[str]:
    """Yields ETCD_BINARY, or else the path of Debian 13's etcd 3.5. Debian 12 has 3.4, which
    revokes live leases after a disk has stalled."""
    if "ETCD_BINARY" in os.environ:
        yield os.path.abspath(os.environ["ETCD_BINARY"])
        return
    with unpacked_from_debian_13("etcd-server") as directory:
        yield directory + "/usr/bin/etcd"


def url(server: Agent, port: int) -> str:
    return "http://%s:%d" % (server.address, port)


def call(server: Agent, path: str, **body: Any) -> Any:
    return server.call("POST", "/v3/" + path, body, timeout=5)


def read(server: Agent, name: str, serializable: bool = False) -> tuple[int, str]:
    """Returns the store's revision, and the value of one of Patroni's keys."""
    key = base64.b64encode(b"/service/db/" + name.encode()).decode()
    response = call(server, "kv/range", key=key, serializable=serializable)
    value = response.get("kvs", [{}])[0].get("value", "")
    return int(response["header"]["revision"]), base64.b64decode(value).decode()


def leading_term(server: Agent) -> int:
    """Returns the Raft term if this server believes that it is the leader, and otherwise 0."""
    status = call(server, "maintenance/status")
    return int(status["raftTerm"]) * (status.get("leader") == status["header"]["member_id"])


class EtcdCluster(PatroniCluster):
    def key(self, name: str) -> str:
        return read(self.server or self.site.servers[0], name)[1]

    def services_pass(self) -> bool:
        return True  # etcd has no catalog.


class EtcdDeployment(Deployment):
    cluster_class = EtcdCluster

    def __init__(self, job: Job, settings: Config, servers: int) -> None:
        super().__init__(job, settings, servers)
        self.added_again: set[Agent] = set()
        for server in self.servers:
            server.client_address, server.ports["http"] = server.address, CLIENT_PORT
        endpoints = ["%s:%d" % server.endpoint() for server in self.servers]
        for member in self.databases:
            member.extra = {"consul": None, "etcd3": {"hosts": endpoints}}

    def start_agent(self, agent: Agent) -> None:
        members = ["%s=%s" % (server.name, url(server, PEER_PORT)) for server in self.servers]
        config = {
            "name": agent.name,
            "data-dir": agent.data_dir,
            "listen-peer-urls": url(agent, PEER_PORT),
            "initial-advertise-peer-urls": url(agent, PEER_PORT),
            "listen-client-urls": url(agent, CLIENT_PORT),
            "advertise-client-urls": url(agent, CLIENT_PORT),
            "initial-cluster": ",".join(members),
            "initial-cluster-state": "existing" if agent in self.added_again else "new",
            "enable-grpc-gateway": True,
        }
        command = [agent.binary, "--config-file", agent.host.write("etcd.yml", json.dumps(config))]
        agent.host.start("agent", *command, log_path=agent.log_path, **agent.options)

    def start_agents(self, agents: list[Agent] | None = None) -> None:
        for server in self.servers:
            self.start_agent(server)
        require("the servers", lambda: self.servers_are_healthy(None))

    def start_proxy(self) -> None:
        """Starts HAProxy on the application's host, and waits until it has found the primary."""
        app = self.app.host
        text = HAPROXY % {"directory": app.directory, "port": PROXY_PORT}
        for member in self.databases:
            text += "    server %s %s:5432 check port 8008\n" % (member.name, member.address)
        command = ["haproxy", "-db", "-f", app.write("haproxy.cfg", text)]
        app.start("haproxy", *command)
        require("HAProxy's checks", lambda: len(self.routed()) == 1)

    def routed(self) -> list[str]:
        """Returns the names of the hosts to which HAProxy sends new connections."""
        with socket.socket(socket.AF_UNIX) as client:
            client.settimeout(0.2)
            client.connect(self.app.host.directory + "/haproxy.socket")
            client.sendall(b"show stat -1 4 -1\n")
            rows = csv.DictReader(client.makefile())
            return [row["svname"] for row in rows if (row["status"] or "").startswith("UP")]

    def raft_leader(self) -> Agent:
        return require("a leader", lambda: list(filter(leading_term, self.servers)))[0]

    def servers_are_healthy(self, host: Host | None) -> bool:
        return all(read(server, "leader") for server in self.servers)

    def add_again(self, server: Agent) -> None:
        """Removes a member that has lost data and adds a new one, as etcd's manual requires."""
        other = self.site.others(server)[0]
        urls = [url(server, PEER_PORT)]

        def added() -> Any:
            for member in call(other, "cluster/member/list")["members"]:
                if member["peerURLs"] == urls:
                    if "name" not in member:  # A member gets its name when it first starts.
                        return True
                    call(other, "cluster/member/remove", ID=member["ID"])
            return call(other, "cluster/member/add", peerURLs=urls)

        poll(added, 200, 1)
        self.added_again.add(server)
