"""Carries out the changes of a site, after which an address may belong to another database."""
import contextlib
import os
import shutil
import time

from harness.database import EXPECTED
from harness.network import run
from harness.patroni import require
from harness.topics import deployment
from harness.topics.deployment import poll
from injector import Injector

# All databases come from one template, so PostgreSQL would let them replicate from each other.
# Another database therefore accepts no remote clients, which also keeps the writers' rows out.
LOCAL_CLIENTS = ["local all,replication all trust", "host all,replication all samehost trust"]
OTHER_SITE = "agent -dev -node=other -bind=127.0.0.1 -dns-port=-1 -log-level=warn".split()


@contextlib.contextmanager
def other_database(member, source, **attributes):
    """Gives a stopped member a copy of the data directory `source` and other attributes, for the
    duration of the block. The member's own data is set aside."""
    data = member.directory + "/pg"
    attributes["postgresql_settings"] = member.postgresql_settings | {"pg_hba": LOCAL_CLIENTS}
    before = {name: getattr(member, name) for name in attributes}
    run("cp", "-a", source, data + ".other")
    os.rename(data, data + ".own")
    os.rename(data + ".other", data)
    vars(member).update(attributes)
    yield data
    vars(member).update(before)
    shutil.rmtree(data)
    os.rename(data + ".own", data)


class ChangeInjector(Injector):
    def sleep_until(self, event, seconds):
        """Returns when that many seconds have passed since the event's start."""
        time.sleep(max(0, event["start"] + seconds - self.observer.now()))

    def end_database(self, host):
        self.site.members[host].die()
        require("the end of PostgreSQL", lambda: not host.pids("patroni", "postgres"))

    def shut_down(self, event, hosts):
        """A clean shutdown releases the leader lock. The agent does not leave in either case."""
        self.absent.update(hosts)
        for host in hosts:
            if event["clean"]:
                self.terminate(host, "patroni")
            self.site.power_off(host)
        event["stopped"] = self.observer.now()
        for host in hosts:
            self.end_database(host)
        time.sleep(event["down"])

    def rescope(self, event, hosts):
        """The host returns with the scope `staging` and new data, and is moved back in the end."""
        (host,) = hosts
        site, member, agent = self.site, self.site.members[host], self.site.agents[host]
        self.shut_down(event, hosts)
        staging = {
            "scope": "staging",
            "dcs_settings": site.settings | {"synchronous_mode": False},
            "consul_settings": member.consul_settings | {"token": site.site.token},
            "tags": {"nofailover": event["returns_as"] == "replica"},
        }
        poll(lambda: site.servers[0].put("service/staging/clone-dismissed", ""), 30)
        with other_database(member, site.template + "/pg", **staging):
            site.boot(host)
            self.sleep_until(event, event["seconds"])
            self.end_database(host)
        # Consul responds with an error if Patroni has registered nothing.
        agent.request("PUT", "/v1/agent/service/deregister/staging/" + member.name)
        poll(lambda: site.servers[0].call("DELETE", "/v1/kv/service/staging/?recurse"), 30)
        member.start()
        self.absent.remove(host)

    def copy(self, event, hosts):
        """The host returns with its address, patroni.yml and data, but uses another site, where
        Patroni promotes it. It is moved back in the end."""
        (host,) = hosts
        site, member = self.site, self.site.members[host]
        self.shut_down(event, hosts)
        settings = {"host": "127.0.0.1:8500"}
        with other_database(member, member.directory + "/pg", consul_settings=settings) as data:
            with open(data + "/postgresql.auto.conf", "a", encoding="utf-8") as file:
                file.write("chaos.origin = 'copy'\n")
            host.reconnect()
            host.start("other-site", site.site.binary, *OTHER_SITE)
            member.start()
            self.sleep_until(event, event["seconds"])
            self.end_database(host)
            with self.mutex:
                host.programs.pop("other-site").kill()
        site.boot(host)
        self.absent.remove(host)

    def exchange(self, event, hosts):
        """Two hosts return with each other's address, permanently. The first host's Patroni starts
        late, so its agent still has the registration with the former address."""
        first, second = hosts
        self.shut_down(event, hosts)
        for host, address in ((first, second.address), (second, first.address)):
            member = self.site.members[host]
            host.run("ip", "address", "flush", "dev", "eth0")
            host.run("ip", "address", "add", address + "/24", "dev", "eth0")
            host.address = member.address = member.agent.extra["bind_addr"] = address
            if "service" in member.agent.extra:
                deployment.declare_service(member)
        for host in self.site.hosts:
            host.run("ip", "neighbor", "flush", "all")
        self.site.boot(second)
        self.absent.remove(second)
        first.reconnect()
        self.site.start_again(first, "agent")
        self.sleep_until(event, event["seconds"])
        self.site.start_again(first, "patroni")
        self.absent.remove(first)

    def recreate(self, event, hosts):
        """The agent returns with its name and an empty data_dir. Patroni keeps running."""
        (host,) = hosts
        agent = self.site.agents[host]
        if event["leaves"]:
            agent.process.expect_exit(0)
            with contextlib.suppress(*EXPECTED):
                agent.leave()
        agent.kill()
        self.site.close_sockets(host)
        shutil.rmtree(agent.data_dir)
        time.sleep(event["seconds"])
        self.site.start_agent(agent)

    def restart_paused(self, event, hosts):
        """Patroni is down for a while, as for an upgrade. Another event pauses the cluster."""
        (host,) = hosts
        poll(lambda: self.site.members[host].request("GET", "/patroni").get("pause"), 10)
        self.terminate(host, "patroni")
        time.sleep(event["seconds"])
        self.site.start_again(host, "patroni")
        # The event lasts until Patroni works again. On a busy machine, its start takes seconds.
        poll(lambda: self.site.members[host].request("GET", "/patroni"), 60)

    def repair(self, planned, hosts):
        """Does what an operator must do for some products after an agent was recreated. Consul
        reserves the node's name for the former ID. A new tag makes Patroni register again."""
        events = self.observer.history["events"]
        recreated = {name for one in events if one["kind"] == "recreate" for name in one["hosts"]}
        for member in (self.site.members[host] for host in hosts if host.name in recreated):
            found = self.site.servers[0].get_json("/v1/catalog/node/%s?stale" % member.name)
            if found and found["Node"]["ID"] != member.agent.node_id():
                member.agent.extra["node_id"] = found["Node"]["ID"]
                self.attempt(planned | {"kind": "restart", "program": "agent"}, [member.host])
                poll(member.agent.leader, 10)
            member.consul_settings["service_tags"] = ["again"]
            member.reload()
