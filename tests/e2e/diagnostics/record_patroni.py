"""Records the keys and responses of a real Patroni cluster for test_patroni_documents.c.

    PYTHONPATH=tests /usr/bin/python3 tests/e2e/diagnostics/record_patroni.py

runs the installed Patroni, or the one in PATRONI_PATH, and writes the file of that release. Each
line has a name, a space and a document. The line `effect` after an `edit` has the configuration
that Patroni has saved since, which shows whether it has corrected or rejected the edit."""
import base64
import contextlib
import datetime
import json
import pathlib

from harness import ROOT, sandbox
from harness.topics.recent_patroni import use_patroni_path
from patroni_states import databases, eventually, templates

RECORDED = pathlib.Path(ROOT, "tests/unit/server/state/patroni/recorded")
TIMEOUTS = {"ttl": 30, "loop_wait": 1, "retry_timeout": 10}
TAGS = {"nofailover": True, "noloadbalance": True, "nosync": True, "replicatefrom": "pg2"}
EDITS = [
    {"ttl": "25", "loop_wait": 2.5},
    {"ttl": "20s"},
    {"ttl": "20.5"},
    {"loop_wait": None},
    {"retry_timeout": [10]},
    {"postgresql": "on"},
    {"postgresql": {"parameters": ["a"]}},
    {"standby_cluster": True},
    {"standby_cluster": False},
    {"maximum_lag_on_failover": "1MB"},
    {"primary_start_timeout": "5min"},
    {"check_timeline": "on"},
    {"check_timeline": True},
    {"ttl": 24, "loop_wait": 6},
    {"ttl": 22, "loop_wait": 3, "retry_timeout": 15},
    {"ttl": 15, "loop_wait": 2, "retry_timeout": 2},
]


def value_of(cluster, key):
    return base64.b64decode(cluster.key(key).get("Value") or "").decode()


def member_of(cluster, node):
    return json.loads(value_of(cluster, "members/" + node.name) or "{}")


def record_member(cluster, name, node):
    yield name + "-key", value_of(cluster, "members/" + node.name)
    yield name + "-body", json.dumps(node.request("GET", "/patroni"))


def record_edits(cluster):
    saved = pathlib.Path(cluster.primary.directory, "pg/patroni.dynamic.json")
    base = dict(cluster.config)

    def rejections():
        return cluster.primary.log().count("Exception when setting dynamic_configuration")

    for number, edit in enumerate(EDITS):
        before, cluster.config = rejections(), base | edit | {"edit": number}
        cluster.configure()
        eventually(
            "the edit's effect",
            lambda: rejections() > before or json.loads(saved.read_text()).get("edit") == number,
        )
        yield "edit", value_of(cluster, "config")
        yield "effect", saved.read_text()


def record(cluster):
    primary, (standby, tagged) = cluster.primary, cluster.replicas
    tagged.tags = TAGS
    cluster.start_members()
    eventually("a standby", lambda: standby.name in value_of(cluster, "sync"))
    eventually("its own view", lambda: standby.request("GET", "/patroni").get("sync_standby"))
    eventually("its timeline", lambda: member_of(cluster, tagged).get("timeline"))
    for name, node in ("primary", primary), ("standby", standby), ("tagged", tagged):
        yield from record_member(cluster, name, node)
    later = datetime.datetime.now(datetime.timezone.utc) + datetime.timedelta(days=1)
    request = {"leader": primary.name, "candidate": standby.name, "scheduled_at": later.isoformat()}
    with contextlib.suppress(OSError):  # The status is 202.
        primary.request("POST", "/switchover", request)
    primary.request("PATCH", "/config", {"pause": True})
    eventually("the pause", lambda: member_of(cluster, tagged).get("pause"))
    for key in "config", "sync", "status", "failover":
        yield key, value_of(cluster, key)
    tagged.host.kill("postgres")
    eventually("the stop", lambda: member_of(cluster, tagged)["state"] != "running")
    yield from record_member(cluster, "stopped", tagged)
    tagged.die()
    yield from record_edits(cluster)


def main():
    use_patroni_path()
    sandbox.isolate()
    with templates() as template:
        with databases(template, 3, TIMEOUTS | {"synchronous_mode": True}) as cluster:
            lines = ["%s %s\n" % line for line in record(cluster)]
            version = member_of(cluster, cluster.primary)["version"]
    (RECORDED / (version + ".txt")).write_text("".join(lines))


if __name__ == "__main__":
    main()
