"""The same site with etcd and HAProxy. etcd is the "agent" of each server, and the other hosts have
none. Patroni connects to all servers, and the applications connect through HAProxy."""
import base64
import csv
import json
import socket

from patroni_site import Site, SiteHost, poll, require

PEER_PORT, CLIENT_PORT, PROXY_PORT = 8300, 2379, 5432

# Patroni's example has `inter 3s fall 3 rise 2`. These checks remove a member within 2 s, like
# those of `proconsul site create`, and add one within 1 s.
HAPROXY = """
global
    maxconn 100
    nbthread 1
    stats socket %(directory)s/haproxy.socket
defaults
    mode tcp
    retries 2
    timeout client 30m
    timeout server 30m
    timeout connect 2s
    timeout check 5s
listen primary
    bind 127.0.0.1:%(port)d
    option httpchk GET /primary
    default-server inter 1s fall 2 rise 1 on-marked-down shutdown-sessions tcp-ut 5s
"""


class EtcdHost(SiteHost):
    cluster_state = "new"

    def url(self, port):
        return "http://%s:%d" % (self.address, port)

    def call(self, path, **body):
        return self.request("/v3/" + path, "POST", body, "%s:%d" % (self.address, CLIENT_PORT))

    def read(self, name, serializable=False):
        """Returns the store's revision, and the value of one of Patroni's keys."""
        key = base64.b64encode(b"/service/db/" + name.encode()).decode()
        response = self.call("kv/range", key=key, serializable=serializable)
        value = response.get("kvs", [{}])[0].get("value", "")
        return int(response["header"]["revision"]), base64.b64decode(value).decode()

    def leading_term(self):
        """Returns the Raft term if this server believes that it is the leader, and otherwise 0."""
        status = self.call("maintenance/status")
        return int(status["raftTerm"]) * (status.get("leader") == status["header"]["member_id"])

    def start_agent(self):
        members = ["%s=%s" % (host.name, host.url(PEER_PORT)) for host in self.site.servers]
        config = {
            "name": self.name,
            "data-dir": self.volume + "/data",
            "listen-peer-urls": self.url(PEER_PORT),
            "initial-advertise-peer-urls": self.url(PEER_PORT),
            "listen-client-urls": self.url(CLIENT_PORT),
            "advertise-client-urls": self.url(CLIENT_PORT),
            "initial-cluster": ",".join(members),
            "initial-cluster-state": self.cluster_state,
            "enable-grpc-gateway": True,
            "pre-vote": True,  # the default since etcd 3.5
        }
        path = self.write("etcd.yml", json.dumps(config))
        self.start("agent", self.binary, "--config-file", path)

    def patroni_config(self):
        config = super().patroni_config()
        del config["consul"]
        hosts = ["%s:%d" % (host.address, CLIENT_PORT) for host in self.site.servers]
        return config | {"etcd3": {"hosts": hosts}}


class EtcdSite(Site):
    host_class = EtcdHost

    def start_agents(self, hosts=None):
        for host in self.servers:
            host.start_agent()
        require("the servers", lambda: all(host.read("leader") for host in self.servers))

    def start_proxy(self):
        text = HAPROXY % {"directory": self.app.directory, "port": PROXY_PORT}
        for host in self.databases:
            text += "    server %s %s:5432 check port 8008\n" % (host.name, host.address)
        self.app.start("haproxy", "haproxy", "-db", "-f", self.app.write("haproxy.cfg", text))

    def routed(self):
        """Returns the names of the hosts to which HAProxy sends new connections."""
        with socket.socket(socket.AF_UNIX) as client:
            client.settimeout(0.2)
            client.connect(self.app.directory + "/haproxy.socket")
            client.sendall(b"show stat -1 4 -1\n")
            rows = csv.DictReader(client.makefile())
            return [row["svname"] for row in rows if (row["status"] or "").startswith("UP")]

    def key(self, name):
        return self.servers[0].read(name)[1]

    def raft_leader(self):
        return require("a leader", lambda: next(filter(EtcdHost.leading_term, self.servers), None))

    def services_pass(self):
        return True  # etcd has no catalog.

    def servers_are_healthy(self, _):
        return all(host.read("leader") for host in self.servers)

    def add_again(self, host):
        """Removes a member that has lost data and adds a new one, as etcd's manual requires."""
        other = next(server for server in self.servers if server is not host)
        urls = [host.url(PEER_PORT)]

        def added():
            for member in other.call("cluster/member/list")["members"]:
                if member["peerURLs"] == urls:
                    if "name" not in member:  # A member gets its name when it first starts.
                        return True
                    other.call("cluster/member/remove", ID=member["ID"])
            return other.call("cluster/member/add", peerURLs=urls)

        poll(added, 200, 1)
        host.cluster_state = "existing"
