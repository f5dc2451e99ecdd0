"""Tests the warning about two clusters whose primaries have one system identifier. All pairs share
a server, so that the test waits for the warning's delay only once."""
import json

from harness import Site, wait_for
from harness.acl import grant
from harness.topics.doctor import acl, finds
from harness.topics.patroni_records import LEADER, MemberRecords, clusters, wait_ties

STATUS = "shared-system-id"


class Copies:
    """Clusters of one member each, which renew their sessions whenever a test waits."""

    def __init__(self, server):
        self.server, self.alive = server, []

    def start(self, scope, database, role="primary", renews=True, **options):
        member = MemberRecords(self.server, scope, 1, role, register=False, ttl="1h", **options)
        member.lead()
        member.report(role, **LEADER)
        self.server.store(member.prefix + "/no-service-dismissed", "")
        self.server.store(member.prefix + "/initialize", "73%017d" % database)
        self.alive += [member] * renews
        return member

    def reported(self):
        """Returns the prefixes of the clusters that have the warning."""
        for member in self.alive:
            member.write("session/renew/" + member.session)
        return {
            key.removeprefix("service/").removesuffix("/leader")
            for key, cluster in clusters(self.server).items()
            if any(problem["Status"] == STATUS for problem in cluster["Problems"])
        }

    def expect(self, names):
        wait_for(names, lambda: self.reported() == set(names.split()), 180, interval=1)

    def wait_text(self, words, read):
        """Returns the first result of `read` that has these words."""

        def attempt():
            text = " ".join(read().split()) if self.reported() else ""
            return words in text and text

        return wait_for(words, attempt, 180, interval=1)


def test_only_two_live_primaries_are_reported_until_one_is_dismissed():
    with Site(1, acl()) as site:
        server = site.servers[0]
        wait_ties(server)
        copies = Copies(server)
        copies.start("other", 1)
        copies.start("source", 2)
        standby = copies.start("standby", 2, "standby_leader")
        for group in range(2):
            copies.start("citus", 3, group=group)
        # The old scope's keys say that it has a primary until its session expires.
        copies.start("old-name", 4, renews=False)
        copies.start("new-name", 4)
        copies.start("shop", 5)
        copies.start("shop", 5, namespace="test")
        copies.start("billing", 6)
        copies.start("staging", 6)
        copies.expect("shop test/shop billing staging")

        copies.wait_text("billing and staging each have", lambda: server.cli("status").stdout)
        copies.wait_text("runbook " + STATUS, lambda: server.cli("status", "billing").stdout)
        finds(server, "patroni-shared-system-id", 120, exactly=False)
        rules = 'key_prefix "service/billing/" { policy = "read" }'
        rules += "".join(' %s_prefix "" { policy = "read" }' % one for one in ("node", "service"))
        token = grant(server, rules)
        limited = copies.wait_text("another cluster", lambda: json.dumps(clusters(server, token)))
        assert "staging" not in limited

        server.cli("operator", "patroni", "dismiss", "-clone", "staging", check=True)
        copies.expect("shop test/shop")
        server.call("DELETE", "/v1/kv/service/staging/clone-dismissed")
        standby.report("primary", **LEADER)
        copies.expect("shop test/shop billing staging source standby")
        standby.report("standby_leader", **LEADER)
        copies.expect("shop test/shop billing staging")
