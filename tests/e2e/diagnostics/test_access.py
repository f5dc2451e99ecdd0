"""Tests what `doctor` says of a dynamic pg_hba, and `status` of a standby's name. The members are
only records. tests/e2e/site/test_cluster_changes.py has real ones."""
import json

import pytest

from harness import Site, wait_for
from harness.topics import patroni_records as records
from harness.topics.doctor import findings

LOCAL = ["local all all peer", "local replication replicator md5"]
MEMBERS = ["host replication replicator 10.0.0.%d/32 md5" % number for number in (1, 2)]
OWN, SECOND = "Patroni's own connections", "replication to pg2"


@pytest.fixture(name="server", scope="module")
def start_server():
    with Site(1) as site:
        records.wait_ties(site.servers[0])
        yield site.servers[0]


def rules_findings(server):
    return {code: one["Summary"] for code, one in findings(server).items() if "pg-hba" in code}


def test_doctor_reports_rules_that_lock_out_or_are_ignored(server):
    primary, replica = records.healthy(server, "rules")
    for socket, rules, locked_out in [
        (True, LOCAL + MEMBERS, None),
        (True, ["host all all 10.0.0.2/32 reject", *LOCAL, *MEMBERS], None),
        (
            True,
            ["local all app reject", "hostnossl replication all all reject", *LOCAL, *MEMBERS],
            None,
        ),
        (True, [*LOCAL, "host replication all 192.0.2.0/24 md5"], None),  # NAT
        (True, [*LOCAL, MEMBERS[0], "host replication all db2.example md5"], None),
        (True, ["include_dir rules"], None),
        (False, ["host all,replication all all md5"], None),
        (True, ["host all,replication all all md5"], OWN),
        (True, ["local all all reject", *LOCAL, *MEMBERS], OWN),
        (True, [LOCAL[0], "# " + LOCAL[1], *MEMBERS], OWN),
        (True, [*LOCAL, "host all all all md5"], "replication to pg1"),
        (True, [*LOCAL, MEMBERS[0]], SECOND),
        (True, ["host replication all 10.0.0.2/31 reject", *LOCAL, *MEMBERS], SECOND),
    ]:
        postgresql = {"use_unix_socket": socket, "use_unix_socket_repl": socket, "pg_hba": rules}
        primary.write("kv/service/rules/config", postgresql=postgresql)
        found = rules_findings(server)
        assert list(found) == ["patroni-pg-hba-lockout"] * bool(locked_out), rules
        assert all(summary.endswith("locks out %s." % locked_out) for summary in found.values())

    replica.report("replica", tags={"pg_hba": "files"})
    assert list(rules_findings(server)) == ["patroni-pg-hba-ignored"]
    primary.write("kv/service/rules/config", postgresql={})
    assert not rules_findings(server)


def test_status_makes_no_promise_for_a_standby_with_a_namesake(server):
    primary, replica = records.healthy(server, "names", synchronous_mode=True)
    primary.write("kv/service/names/sync", leader="pg1", sync_standby="pg2")

    def expect(reason, *addresses):
        row = {"application_name": "pg2", "state": "streaming", "sync_state": "sync"}
        rows = [row | {"client_addr": address} for address in addresses]
        body = json.loads(records.response()) | {"replication": rows}
        records.write_check(primary, json.dumps(body))

        def prediction():
            return records.clusters(server)["service/names/leader"]["Prediction"]["LosesCommits"]

        wait_for(reason, lambda: prediction()["Reason"] == reason)
        return prediction()["Answer"]

    assert expect("ambiguous-standby", replica.address, "10.0.1.2") == "maybe"
    assert expect("synchronous", replica.address, replica.address) == "no"  # It has reconnected.
    assert expect("synchronous", "10.0.1.2") == "no"  # NAT

    def reasons():
        problems = records.clusters(server)["service/names/leader"]["Problems"]
        return {problem.get("Reason") for problem in problems}

    # At the start of a switchover, the primary's last check still lists the standby behind NAT.
    replica.report("replica", **records.LEADER)
    wait_for("the interruption", lambda: "not-replicating" in reasons(), 30)
    assert "ambiguous-standby" not in reasons()
    replica.report("replica", **records.REPLICA)
    # The standby falls behind, although something under its name still confirms the commits.
    primary.write("kv/service/names/status", optime=100 * records.MIB + 4096)
    assert expect("ambiguous-standby", "10.0.1.2") == "maybe"
