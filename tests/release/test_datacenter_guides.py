"""Follows docs/how-to/standby-datacenter.md and docs/how-to/acl-replication.md with sites from
`proconsul site create`. Each test continues from the state that the previous one has left. See
tests/harness/topics/guides.py."""
import contextlib
import re

import pytest

from harness import network, wait_for
from harness.topics.guides import RESOLV_CONF, GuideSite, guide, secret_in
from harness.topics.site_files import printed_commands, succeed

STANDBY, ACLS = "standby-datacenter", "acl-replication"
PATRONICTL = "patronictl -c /etc/patroni/config.yml "


class Secondary(GuideSite):
    """Datacenter number N has the subnet 10.0.(N-1).0/24, so the tutorial's `samenet` does not
    admit its hosts to another datacenter. Its site directory is next to that of `first`."""

    def __init__(self, first, number):
        # Patroni's names must differ between the datacenters.
        super().__init__(subnet="10.0.%d." % (number - 1), db="db-%d" % number)
        self.first, self.initial_management = first, ""
        self.directory = first.app.directory / ("site%d" % number)

    def files(self, host):
        return self.directory / "hosts" / host.name

    def connect(self, other):
        with network.inside(self.site.namespace):
            network.ip("link add uplink type veth peer name downlink netns " + other.site.namespace)
        for site, link in ((self.site, "uplink"), (other.site, "downlink")):
            network.run("ip", "-n", site.namespace, "link", "set", link, "master", "br0", "up")
            for host in site.hosts:
                host.run("ip", "route", "replace", "10.0.0.0/8", "dev", "eth0")

    def set_link(self, state):
        network.run("ip", "-n", self.site.namespace, "link", "set", "uplink", state)

    def join(self, create, tokens):
        """Follows step 1 of the guide. `create` is the script that writes the site directory."""
        first = self.first
        first.app.run(create)
        self.operator, self.initial_management = [
            (self.directory / name).read_text().strip()
            for name in ("operator.token", "management.token")
        ]
        self.management = first.management
        for host in self.running:
            if "server" in host.roles:
                host.configure(
                    "secondary.hcl", guide(ACLS, "secondary.hcl", SECRET=tokens["replication"])
                )
                host.configure("wan.hcl", guide(STANDBY, "wan.hcl"))
            self.copy_files(host)
            set_dns_token(host.directory / "files", tokens["dns"])
            if host.name.startswith("db"):
                self.define_replica_service(host)
            host.run("cd files\n" + guide("deploy", "install"))
        self.wait_servers()
        wait_replication(self, "running")


@pytest.fixture(name="site", scope="module")
def deploy_site():
    with GuideSite() as site:
        site.deploy()
        yield site


@pytest.fixture(name="second", scope="module")
def provision_second(site):
    with Secondary(site, 2) as second:
        second.connect(site)
        yield second


@pytest.fixture(name="third", scope="module")
def provision_third(site, second):
    """A single server, which remains a secondary when dc2 becomes the primary datacenter."""
    with Secondary(site, 3) as third:
        third.app = third.servers[0]
        third.running = [third.app]
        third.connect(second)
        yield third


@pytest.fixture(name="tokens", scope="module")
def create_global_tokens(site):
    (site.app.directory / "replication.hcl").write_text(guide(ACLS, "replication.hcl"))
    return {
        "replication": secret_in(site.app.run(guide(ACLS, "replication-token"), site.management)),
        "dns": site.policy_token("dns"),
    }


def set_dns_token(directory, token):
    (directory / "user-3-host.hcl").write_text('acl { tokens { dns = "%s" } }' % token)


def wait_replication(site, state):
    wait_for(
        "replication to be " + state,
        lambda: state in site.app.attempt(guide(ACLS, "status")).stdout,
        120,
    )


def wait_policy(site, name):
    wait_for(
        "the policy " + name,
        lambda: name + ":" in site.app.run(guide(ACLS, "list"), site.management),
        60,
    )


def accessor_in(output):
    return re.search(r"AccessorID: +(\S+)", output)[1]


def accepts(site, token):
    return site.app.attempt("proconsul acl token read -self", token).returncode == 0


def lock(site):
    return site.app.api("/v1/kv/service/patroni/leader")[0]["Session"]


@contextlib.contextmanager
def keeps_its_lock(site):
    with site.undisturbed() as leader:
        session = lock(site)
        yield leader
        assert lock(site) == session


def replicate(source, target, table):
    source.wait_primary().sql("CREATE TABLE %s AS SELECT 1" % table)
    for host in target.of("db"):
        wait_for(
            "%s on %s" % (table, host.name),
            lambda host=host: host.sql("TABLE " + table) == "1",
            180,
        )


def set_local_settings(site, text):
    """Gives Patroni these local settings, and installs its new files."""
    directory = site.files(site.app).parents[1]
    (directory / "local/patroni").mkdir(parents=True, exist_ok=True)
    (directory / "local/patroni/patroni.hcl").write_text(text)
    output = succeed(directory, "generate -dir .")
    for host in site.of("db"):
        site.copy_files(host)
    return printed_commands(output)


def start_standby(source, target, subnet, datacenter):
    """Follows steps 2 and 3 of the guide. `subnet` is that of `target`, and `datacenter` is the
    name of `source`."""
    with keeps_its_lock(source) as primary:
        rules = guide(STANDBY, "pg_hba.hcl", **{"10.0.1.": subnet})
        for command in set_local_settings(source, rules):
            if "pg_hba" in command:
                primary.run(command)
        set_local_settings(target, guide(STANDBY, "standby.hcl", dc1=datacenter))
        primary.run(guide(STANDBY, "keep-wal"), stdin="y\n")
        for host in target.of("db"):
            host.run("rm -f /etc/resolv.conf; cat >/etc/resolv.conf", stdin=RESOLV_CONF)
            host.run(
                "dnsmasq -C -", stdin=(target.files(host).parents[1] / "dnsmasq.conf").read_text()
            )
            query = guide(STANDBY, "remote-primary", dc1=datacenter)
            wait_for(
                "the remote primary",
                lambda host=host, query=query: host.attempt(query).stdout.strip()
                == primary.address,
                60,
            )
            host.run("systemctl start patroni")
        target.standby = True
        assert "Standby Leader" in target.wait_primary().run(guide(STANDBY, "list"))
        replicate(source, target, "from_" + datacenter)


def test_add_datacenters(site, second, third, tokens):
    create = guide(STANDBY, "second-site")
    with keeps_its_lock(site) as primary:
        second.join(create, tokens)
        third.join(
            re.sub("-server .*\n.*", "-server server-1=" + third.app.address, create)
            .replace("site2", "site3")
            .replace("dc2", "dc3"),
            tokens,
        )
        wait_for(
            "the name in dc2",
            lambda: second.app.lookup("master.patroni.service.dc1.consul") == [primary.address],
            120,
        )
        wait_for(
            "seven servers",
            lambda: second.leader().run(guide(STANDBY, "look")).count("alive") == 7,
            60,
        )
        own = (second.directory / "monitoring.token").read_text().strip()
        assert accepts(second, own) and not accepts(second, site.operator)
        second.app.run("proconsul acl token delete -id " + own.split(":")[4], site.management)
        wait_for("the revocation", lambda: not accepts(second, own), 60)


def test_start_the_standby_cluster(site, second):
    start_standby(site, second, "10.0.1.", "dc1")
    site.wait_healthy()
    second.wait_healthy()


def test_restart_the_second_datacenter_while_the_link_is_down(site, second):
    with keeps_its_lock(site), keeps_its_lock(second):
        second.set_link("down")
        wait_for(
            "the outage",
            lambda: second.app.attempt(
                "proconsul catalog nodes -datacenter dc1", site.management
            ).returncode
            != 0,
            60,
        )
        second.restart_all()
        second.set_link("up")
        replicate(site, second, "after_the_outage")


def test_change_the_replication_token(site, second, third, tokens):
    old = accessor_in(site.app.run("proconsul acl token read -self", tokens["replication"]))
    with keeps_its_lock(second):
        tokens["replication"] = secret_in(
            site.app.run(guide(ACLS, "replication-token").splitlines()[1], site.management)
        )
        second.reload_all(
            "secondary.hcl", guide(ACLS, "secondary.hcl", SECRET=tokens["replication"]), "server"
        )
        third.app.run("proconsul acl set-agent-token replication -", stdin=tokens["replication"])
        site.app.run("proconsul acl token delete -id " + old, site.management)
        before = {
            secondary: secondary.app.api("/v1/acl/replication")["ReplicatedIndex"]
            for secondary in (second, third)
        }
        site.policy_token("backup")
        # A list of the policies would prove nothing, because it can be forwarded.
        for secondary, index in before.items():
            wait_for(
                "a copy",
                lambda app=secondary.app, index=index: app.api("/v1/acl/replication")[
                    "ReplicatedIndex"
                ]
                > index,
                60,
            )


@pytest.mark.parametrize("kind", ["global", "local"])
def test_resume_replication_after_a_restore(site, second, third, kind):
    """The standby cluster uses a token and a policy that the snapshot lacks. It also has to follow
    a switchover in dc1."""
    policy, created = "patroni-" + kind, {}

    def give_a_newer_token():
        site.app.run(
            "proconsul acl policy create -name %s -rules -" % policy,
            site.management,
            guide("security", "patroni.hcl"),
        )
        where, option = (second, " -local") if kind == "local" else (site, "")
        for secondary in (second, third):
            wait_policy(secondary, policy)
        output = where.app.run(
            "proconsul acl token create -policy-name " + policy + option, site.management
        )
        created.update(accessor=accessor_in(output))
        second.give_patroni(secret_in(output))

    with keeps_its_lock(second) as leader:
        site.restore_after_a_switchover(site.management, give_a_newer_token, "-replace-acls ")
        for secondary in (second, third):
            wait_replication(secondary, "stopped")
        secret = secret_in(
            second.app.run(guide(ACLS, "list"), site.management).partition(created["accessor"])[2]
        )
        (site.app.directory / "rules.hcl").write_text(
            second.app.run(guide(ACLS, "read", POLICY=policy), site.management).partition("Rules:")[
                2
            ]
        )
        (site.app.directory / "secret.token").write_text(secret + "\n")
        recreate = guide(ACLS, "recreate", POLICY=policy)
        site.app.run(recreate.splitlines()[0] if kind == "local" else recreate, site.management)
        if kind == "local":
            leader.run(guide("backup", "pause"))
            assert not second.wrong_responses
        for secondary in (third, second):
            secondary.app.run(guide(ACLS, "dry-run") + guide(ACLS, "resume"), site.management)
        if kind == "local":
            # With authenticate_first, a token that has lost its only policy cannot read itself.
            read = "proconsul acl token read -id " + created["accessor"]
            assert policy not in second.app.run(read, site.management)
            second.app.run(
                guide(ACLS, "attach", POLICY=policy, ACCESSOR=created["accessor"]), site.management
            )
            leader.run(PATRONICTL + "resume --wait")
            second.wait_primary(leader)
            # A Patroni that is denied access fails its check until its next cycle.
            second.wrong_responses = [one for one in second.wrong_responses if one[1] != []]
        for secondary in (second, third):
            wait_replication(secondary, "running")
        replicate(site, second, "after_" + kind)


def test_promote_the_standby_cluster(site, second):
    leader, session = second.wait_primary(), lock(second)
    second.set_link("down")
    for host in site.running:
        host.kill()
    leader.run(guide(STANDBY, "promote"))
    wait_for(
        "a primary in dc2",
        lambda: leader.attempt(guide(STANDBY, "local-primary")).stdout.strip() == leader.address,
        120,
    )
    second.standby = False
    assert second.wait_primary(leader).sql("TABLE from_dc1") == "1"
    assert lock(second) == session


def test_the_first_datacenter_returns_as_a_standby(site, second, tokens):
    with keeps_its_lock(second):
        second.set_link("up")
        for host in site.running:
            set_dns_token(host.config_dir, tokens["dns"])
            host.run(guide("by-hand", "start"))
        site.wait_servers()
        # Patroni asks for the name of the leader only if its lock has not yet expired.
        holder = site.app.attempt("proconsul kv get service/patroni/leader").stdout
        site.of("db")[0].run(
            guide(STANDBY, "remove-state"), stdin="patroni\nYes I am aware\n" + holder
        )
        for host in site.of("db"):
            host.run(guide(STANDBY, "remove-data"))
    start_standby(second, site, "10.0.0.", "dc2")


def test_replace_the_lost_primary_datacenter(site, second, third, tokens):
    def prepare(server):
        server.configure(
            "secondary.hcl", guide(ACLS, "secondary.hcl", SECRET=tokens["replication"], dc1="dc2")
        )

    with keeps_its_lock(second):
        second.set_link("down")
        for host in list(site.running):
            site.lose(host)
        for server in second.of("server"):
            wait_for(
                "the failure of dc1",
                lambda host=server: not re.search(
                    r"\.dc1 .*alive", host.run("proconsul members -wan")
                ),
                300,
            )
            server.run(guide(STANDBY, "forget"))
        wait_for(
            "dc1 to be unknown",
            lambda: second.app.run("proconsul catalog datacenters").split() == ["dc2", "dc3"],
            60,
        )
        assert not accepts(second, second.initial_management)
        for datacenter in (second, third):
            datacenter.restart_all(prepare=prepare, kind="server")
        wait_replication(third, "stopped")
        assert " remove 0 " in third.app.run(
            guide(ACLS, "dry-run") + guide(ACLS, "resume"), third.initial_management
        )
        wait_replication(third, "running")
        token = second.policy_token("prometheus")
        wait_policy(third, "prometheus")
        assert accepts(third, token) and accepts(third, second.initial_management)
