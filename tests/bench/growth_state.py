"""The parts of the benchmark `growth` for keys, sessions, blocking queries, tokens and Patroni."""
import itertools
import random
import time

from growth_catalog import flip
from growth_records import (
    address_of,
    check,
    host,
    instance_records,
    key,
    node_records,
    uuid_of,
    where,
)
from growth_run import (
    Client,
    Part,
    bytes_each,
    describe,
    get,
    idle,
    only_proconsul,
    repeat,
    with_command,
)
from harness import wait_for

SESSION = {"Name": "worker", "Node": "crowded", "NodeChecks": [], "TTL": "1h", "Behavior": "delete"}
DEPENDENT = {"NodeChecks": ["service:worker"]}
READ_KEYS = {"Name": "read", "Rules": 'key_prefix "" { policy = "read" }'}


def create_sessions(run, bodies):
    return [session["ID"] for session in run.put_all("/session/create", bodies)]


def fill_keys(run):
    value = random.Random(0).randbytes(100)
    run.transact(key("data/%d/%s" % (n % 10, uuid_of(n)), value) for n in run.added(10000))
    for verb in ("set", "delete"):
        run.transact(key("queue/%d" % number, verb=verb) for number in run.added(1000))
    run.transact([key("queue/next")])


def put(run):
    run.call("PUT", "/kv/data/5/one", b"%d" % next(run.serial))


def fill_sessions(run):
    if not run.before:
        run.transact(node_records("crowded", 0) + node_records("other", 1))
        run.transact(instance_records("crowded", "worker"))
        run.session(Node="other", TTL="1h")
    sessions = create_sessions(run, [SESSION | DEPENDENT for _ in run.added(1000)])
    run.transact(key("locks/" + session, verb="lock", Session=session) for session in sessions)
    run.kept["sessions"] = sessions


def session_comes_and_goes(run):
    run.call("PUT", "/session/destroy/" + run.session(Node="crowded", TTL="1h", **DEPENDENT))


def on_session(method, verb):
    return repeat(lambda run: run.call(method, "/session/%s/%s" % (verb, run.kept["sessions"][0])))


def lock_waiter_each(run):
    """As with `consul lock`, each waiter sees the free lock, tries to take it, and waits again."""
    waiters = {session: Client(run.agent) for session in run.kept["sessions"][: 20 * run.size]}
    holder = run.kept["sessions"][-1]

    def hand_over():
        nonlocal holder
        run.call("GET", "/kv/leader")
        for client in waiters.values():
            client.send("GET", "/kv/leader?index=" + run.client.index)
        run.call("PUT", "/kv/leader?release=" + holder)
        for client in waiters.values():
            client.receive()
        for session, client in waiters.items():
            client.send("PUT", "/kv/leader?acquire=" + session)
        (holder,) = [session for session, client in waiters.items() if client.receive() is True]

    run.call("PUT", "/kv/leader?acquire=" + holder)
    try:
        hand_over()
        while True:
            yield run.cost(hand_over) / len(waiters)
    finally:
        run.call("PUT", "/kv/leader?release=" + holder)


def session_expiry_each(run):
    def have_expired():
        time.sleep(1)
        return len(run.call("GET", "/session/node/other")) == 1

    doomed = create_sessions(run, [SESSION | {"TTL": "10s", "Node": "other"}] * 100 * run.size)
    run.transact(key("doomed/" + session, verb="lock", Session=session) for session in doomed)
    run.take_step_ms()
    yield run.cost(lambda: wait_for("the expiry", have_expired, 90)) / len(doomed)


def fill_parked(run):
    run.call("GET", "/kv/none")
    for number in run.added(200):
        client = Client(run.agent)
        run.stack.callback(client.connection.close)
        client.send("GET", "/kv/parked/%d?index=%d" % (number, int(run.client.index) + 100000))


def token_body(run):
    return {
        "Policies": [{"ID": run.kept["read"]}],
        "ServiceIdentities": [{"ServiceName": "web"}],
        "ExpirationTTL": "1h",
    }


def fill_acl(run):
    if not run.before:
        run.kept["read"] = run.call("PUT", "/acl/policy", READ_KEYS)["ID"]
        run.kept["rare"] = run.call("PUT", "/acl/policy", {"Name": "rare", "Rules": ""})["ID"]
        run.kept["tokens"] = []
        links = {"Policies": [{"ID": run.kept["rare"]}]}
        run.kept["role"] = run.call("PUT", "/acl/role", links | {"Name": "rare"})["ID"]
        run.call("PUT", "/acl/token", links | {"Roles": [{"ID": run.kept["role"]}]})
        run.call("PUT", "/kv/one", b"1")
    links = {"Policies": [{"ID": run.kept["read"]}]}
    run.put_all("/acl/role", [links | {"Name": "role-%d" % number} for number in run.added(200)])
    run.kept["tokens"] += run.put_all("/acl/token", [token_body(run) for _ in run.added(500)])
    run.kept["secrets"] = itertools.cycle([token["SecretID"] for token in run.kept["tokens"]])


def token_comes_and_goes(run):
    token = run.call("PUT", "/acl/token", token_body(run))
    run.call("DELETE", "/acl/token/" + token["AccessorID"])


def token_read(run):
    assert run.call("GET", "/acl/token/" + run.kept["tokens"][0]["AccessorID"])


def by_link(query, target):
    def work(run):
        assert len(run.call("GET", "/acl/%s=%s" % (query, run.kept[target]))) == 1

    return repeat(work, with_agent=True)


def policy_update(run):
    body = READ_KEYS | {"Description": str(next(run.serial))}
    run.call("PUT", "/acl/policy/" + run.kept["read"], body)


def get_with_each_token(run):
    assert run.call("GET", "/kv/one", token=next(run.kept["secrets"]))


def member_value(member, role, position=1000):
    """The members are numbered through all clusters, and each cluster has three."""
    value = {
        "conn_url": "postgres://%s:5432/postgres" % address_of(member),
        "api_url": "http://%s:8008/patroni" % address_of(member),
        "state": "running",
        "role": role,
        "version": "4.0.7",
        "xlog_location": position,
        "timeline": 1,
    }
    if role != "primary":
        value["replication_state"] = "streaming"
    return value


def member_records(run, member, role):
    name, scope, session = host(member), "pg%d" % (member // 3), run.kept["sessions"][member]
    path = "service/%s/members/%s" % (scope, name)
    fields = {"Address": address_of(member), "Port": 5432, "Meta": {}}
    yield key(path, member_value(member, role), "lock", Session=session)
    yield from instance_records(name, scope, scope + "/" + name, [role], **fields)


def cluster_records(run, cluster):
    prefix, first = "service/pg%d/" % cluster, 3 * cluster
    yield key(prefix + "initialize", b"729%016d" % cluster)
    yield key(prefix + "config", {"ttl": 30, "loop_wait": 10, "retry_timeout": 10})
    yield key(prefix + "status", {"optime": 1000})
    yield key(prefix + "leader", host(first).encode(), "lock", Session=run.kept["sessions"][first])
    for member, role in enumerate(("primary", "replica", "replica"), first):
        yield from member_records(run, member, role)


def fill_patroni(run, count=100):
    members = run.added(3 * count)
    run.transact(record for member in members for record in node_records(host(member), member))
    bodies = [
        SESSION | {"LockDelay": "0s", "Node": host(n), "Name": "pg%d-%s" % (n // 3, host(n))}
        for n in members
    ]
    run.kept.setdefault("sessions", []).extend(create_sessions(run, bodies))
    run.transact(record for cluster in run.added(count) for record in cluster_records(run, cluster))


def patroni_cycle(run):
    position, session = next(run.serial), run.kept["sessions"][3]
    assert len(run.call("GET", "/kv/service/pg1/?recurse")) == 7
    run.call("PUT", "/session/renew/" + session)
    path = "/kv/service/pg1/members/%s?acquire=%s" % (host(3), session)
    run.call("PUT", path, member_value(3, "primary", position))
    run.call("PUT", "/kv/service/pg1/status", {"optime": position})


def switch_over_and_back(run, cluster=2):
    """Transactions take the locks, because the journal would mute a client with so many."""
    path = "service/pg%d/leader" % cluster
    for old, new in itertools.permutations((3 * cluster, 3 * cluster + 1)):
        run.call("DELETE", "/kv/" + path)
        run.transact([key(path, host(new).encode(), "lock", Session=run.kept["sessions"][new])])
        run.transact([*member_records(run, old, "replica"), *member_records(run, new, "primary")])


def fill_history(run):
    """A replica's check in each of the first 20 clusters fails and recovers 1,500 times."""
    fill_patroni(run, 20)
    run.transact(
        ("Check", {"Check": check(host(n), "pg%d/%s" % (n // 3, host(n)), status)})
        for status in ("critical", "passing") * 1500
        for n in range(2, 60, 3)
    )


def history_complete_s(run):
    """Yields the time after two switchovers in every cluster until `status` describes the last."""

    def is_complete():
        (last,) = run.call("GET", "/operator/status?cluster=pg%d" % (20 * run.size - 1))["Clusters"]
        return "Published" in (last.get("LastChange") or {})

    while True:
        for cluster in range(20 * run.size):
            switch_over_and_back(run, cluster)
        began = time.monotonic()
        while not is_complete():
            assert time.monotonic() < began + 600, "the history stays incomplete"
            time.sleep(1)  # Each request also advances the history.
        yield time.monotonic() - began


def delete_tree(pattern):
    """Returns a row for the deletion of 1,000 keys for each size, in µs for each key."""

    def row(run):
        path = "/kv/%s?recurse" % pattern.partition("%")[0]
        while True:
            run.transact(key(pattern % number) for number in range(1000 * run.size))
            run.take_step_ms()
            yield run.cost(lambda: run.call("DELETE", path)) / run.size

    return row


def change_config(run):
    """Writes a configuration of about 1 KB for each size, in which one setting changes."""
    parameters = {"extension.setting_%d" % number: "on" for number in range(30 * run.size)}
    config = {"ttl": 30, "postgresql": {"parameters": parameters | {"work_mem": next(run.serial)}}}
    run.call("PUT", "/kv/service/pg3/config", config)


def kv_history(run):
    """Yields the CPU time of the command, for 20 versions."""
    for _ in range(20):
        change_config(run)
    while True:
        yield run.command_ms("kv", "history", "service/pg3/config")


def clusters(query, length):
    """Returns a row for a listing of clusters, whose response includes ages."""

    def work(run):
        run.exact = False
        assert len(run.call("GET", "/operator/patroni?stale&" + query)) == length, query

    return repeat(work)


KEY_ROWS = {
    "key_bytes": bytes_each(10000),
    "get_missing": get("/kv/data/none", 0),
    "queue": get("/kv/queue/?recurse", 1),
}
SESSION_ROWS = {
    "session_bytes": bytes_each(1000),
    "session_comes_and_goes": repeat(session_comes_and_goes),
    "session_renew": on_session("PUT", "renew"),
    "session_info": on_session("GET", "info"),
    "session_node": get("/session/node/other", 1),
    "session_list_us_each": get("/session/list", 1, each=1000),
    "session_node_check_changes": repeat(flip("crowded"), 2, with_agent=True),
    "lock_waiter_each": lock_waiter_each,
    "session_expiry_each": session_expiry_each,
}
PARKED_ROWS = {"parked_query_bytes": bytes_each(200), "put_beside_parked_queries": repeat(put)}
ACL_ROWS = {
    "token_bytes": bytes_each(500),
    "token_comes_and_goes": repeat(token_comes_and_goes),
    "token_read": repeat(token_read),
    "tokens_by_policy": by_link("tokens?policy", "rare"),
    "tokens_by_role": by_link("tokens?role", "role"),
    "roles_by_policy": by_link("roles?policy", "rare"),
    "tokens_us_each": get("/acl/tokens", 3, each=500),
    "policy_update": repeat(policy_update),
    "get_with_each_token": repeat(get_with_each_token),
}
OPERATOR_ROWS = {
    "patroni_status_of_one": describe("/operator/status?stale&cluster=pg1"),
    "patroni_status": describe("/operator/status?stale"),
    "patroni_first_50": clusters("limit=50", 50),
    "patroni_worst_50": clusters("limit=50&sort=status", 50),
    "patroni_by_filter": clusters(where('LeaderKey == "service/pg1/leader"'), 1),
    "patroni_by_node": clusters(where('HolderNode == "%s"' % host(3)), 1),
    "patroni_explain": describe("/operator/explain/key/service/pg5/leader?stale"),
    "patroni_journal": describe("/operator/journal?stale&kind=lock-lost&since=24h"),
    "patroni_metrics_us_each": describe("/agent/metrics?format=prometheus", each=100),
    "patroni_doctor_us_each": describe("/operator/doctor?settle=0s", each=100),
}
PATRONI_ROWS = {
    "cluster_bytes": bytes_each(100),
    "patroni_idle_ms_per_s": idle(),
    "patroni_cycle": repeat(patroni_cycle),
    # Each program does equally many switchovers, because they fill the journal.
    "patroni_switchover": repeat(switch_over_and_back, 2, most=1),
} | {name: only_proconsul(row) for name, row in OPERATOR_ROWS.items()}
HISTORY_ROWS = {
    "history_complete_s": only_proconsul(history_complete_s),
    "put_beside_clusters": repeat(put),
    "config_changes": repeat(change_config),
    "tree_delete_us_each": delete_tree("tree/%d"),
    "deep_tree_delete_us_each": delete_tree("service/deep/%d" + "/directory" * 10 + "/key"),
    "kv_history": with_command("kv history", kv_history),
}
PARTS = {
    "keys": Part("10,000 keys in ten folders, and 1,000 deleted in a queue.", fill_keys, KEY_ROWS),
    "sessions": Part(
        "1,000 sessions on one node, with a lock each and one common check. 20 clients wait for"
        " one lock.",
        fill_sessions,
        SESSION_ROWS,
    ),
    "parked": Part("200 blocking queries.", fill_parked, PARKED_ROWS),
    "acl": Part("500 tokens and 200 roles.", fill_acl, ACL_ROWS),
    "patroni": Part("100 Patroni clusters of three members.", fill_patroni, PATRONI_ROWS),
    "history": Part("20 Patroni clusters, and a full journal.", fill_history, HISTORY_ROWS),
}
