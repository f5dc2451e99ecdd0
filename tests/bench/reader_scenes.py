"""The scenes of the benchmark `readers`. Each takes a harness.topics.readers.Readers, the primary
and the replicas, and ends its own fault."""
import contextlib
import time

from harness import wait_for

FAULT_S = 45
BUSY, QUIET = 25000, 0  # paddings for about 100 kB and 1 kB of WAL a second


def healthy(*_):
    time.sleep(25)


def idle(scene, *_):
    """Writes stop, and start again."""
    scene.padding = None
    time.sleep(35)
    scene.padding = BUSY
    time.sleep(15)


def open_transaction(scene, primary, _):
    """The only WAL comes from an open transaction, so it can end in the middle of a record."""
    scene.padding = None
    with contextlib.closing(primary.connect()) as connection:
        connection.cursor().execute("BEGIN; INSERT INTO locked SELECT generate_series(1, 5000)")
        time.sleep(30)


def small_lag(scene, _, replicas):
    """All replicas are 4 s late, which is within the limit."""
    with scene.delayed_replay(replicas, "4s"):
        time.sleep(FAULT_S)


def refused(scene, _, replicas):
    scene.refuse_replication(replicas[0])
    time.sleep(FAULT_S)
    scene.restore_replication(replicas[0])


def refused_quiet(scene, primary, replicas):
    scene.padding = QUIET
    refused(scene, primary, replicas)


def cut(scene, _, replicas):
    replica = replicas[1]
    scene.drop_replication(replica)
    time.sleep(FAULT_S)
    scene.refuse_replication(replica)  # TCP would otherwise wait long before it sends again.
    scene.restore_replication(replica)
    replica.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_wal_receiver")


def paused(_, __, replicas):
    """Patroni resumes the replay in its next cycle."""
    replicas[0].sql("SELECT pg_wal_replay_pause()")
    time.sleep(FAULT_S)
    replicas[0].sql("SELECT pg_wal_replay_resume()")


def blocked_quiet(scene, _, replicas):
    scene.padding = QUIET
    with scene.blocked_replay(replicas[1]):
        time.sleep(FAULT_S)


def slow_replay(scene, _, replicas):
    """Replay continues, but 25 s late."""
    with scene.delayed_replay(replicas[:1], "25s"):
        time.sleep(85)


def bulk(_, primary, replicas):
    """A load of 24 MB meets links of 600 kB a second, 700 kB a second, and so on."""
    rules = ["qdisc add dev eth0 root handle 1: htb"]
    for number, replica in enumerate(replicas, 1):
        rate = 500 + 100 * number
        match = "match ip dst %s match ip sport 5432 0xffff" % replica.address
        rules += [
            "class add dev eth0 parent 1: classid 1:%d htb rate %dkbps" % (number, rate),
            "filter add dev eth0 parent 1: u32 %s flowid 1:%d" % (match, number),
        ]
    for rule in rules:
        primary.host.run("tc", *rule.split())
    primary.sql(
        "SELECT pg_logical_emit_message(true, 'w', repeat('x', 1 << 20)) "
        "FROM generate_series(1, 24)"
    )
    time.sleep(55)
    primary.host.run("tc", "qdisc", "del", "dev", "eth0", "root")


def load(scene, *_):
    """One transaction loads a table, and the replicas keep up."""
    with scene.bulk_load():
        time.sleep(FAULT_S)


def load_blocked(scene, _, replicas):
    """A replica's replay is blocked, and only a bulk load writes from then on."""
    with scene.bulk_load(), scene.blocked_replay(replicas[0]):
        time.sleep(3)
        scene.padding = None
        time.sleep(75)


def load_all_late(scene, _, replicas):
    """All replicas replay 50 s late during a bulk load."""
    with scene.bulk_load(), scene.delayed_replay(replicas, "50s"):
        time.sleep(100)


def load_near_limit(scene, _, replicas):
    """All replicas replay 34 s late, so only some of their reports exceed the default limit."""
    with scene.bulk_load(), scene.delayed_replay(replicas, "34s"):
        time.sleep(85)


def frozen(_, __, replicas):
    """A replica's Patroni is frozen, and replication continues."""
    replicas[0].process.pause()
    time.sleep(30)
    replicas[0].process.resume()


def agent_cut(scene, primary, replicas):
    """A replica's agent loses the servers. Replication stops 20 s later."""
    scene.cut_agent(replicas[1])
    time.sleep(20)
    refused(scene, primary, replicas[1:])
    scene.cut_agent(replicas[1], False)


def all_down(_, __, replicas):
    for replica in replicas:
        replica.die()
    time.sleep(25)
    for replica in replicas:
        replica.start()


def servers_lost(scene, _, replicas):
    """Replication is refused. All servers fail 30 s later, for 35 s."""
    scene.refuse_replication(replicas[0])
    time.sleep(30)
    for server in scene.site.servers:
        server.kill()
    time.sleep(35)
    for server in scene.site.servers:
        server.start()
    time.sleep(5)
    scene.restore_replication(replicas[0])


def switchover(_, primary, replicas):
    body = {"leader": primary.name, "candidate": replicas[0].name}
    primary.request("POST", "/switchover", body, timeout=60)
    time.sleep(20)


def diverged(scene, *_):
    """The primary's host dies with 16 MB that no replica has. After the failover, it returns
    without pg_rewind. The cluster never recovers, so this must be a site's last scene."""
    old = scene.diverge(16)
    scene.cluster.wait_primary(other_than=old)
    time.sleep(20)
    scene.revive(old)
    wait_for("the former primary", lambda: scene.read(old.name), 120)
    time.sleep(FAULT_S)


# The seconds that each scene takes, including the recovery. They only balance the sites.
SECONDS = {
    healthy: 30,
    idle: 55,
    open_transaction: 35,
    small_lag: 55,
    refused: 70,
    refused_quiet: 70,
    cut: 70,
    paused: 50,
    blocked_quiet: 65,
    slow_replay: 105,
    bulk: 75,
    load: 50,
    load_blocked: 105,
    load_all_late: 130,
    load_near_limit: 115,
    frozen: 55,
    agent_cut: 95,
    all_down: 60,
    servers_lost: 105,
    switchover: 50,
    diverged: 125,
}
SCENES = {scene.__name__: scene for scene in SECONDS}
HEALTHY = ("healthy", "idle", "open_transaction", "load")


def distribute(names, sites):
    """Returns a list of scenes for each site, in the order of SCENES."""
    shares = [[] for _ in range(min(sites, len(names)))]
    for name in sorted(names, key=lambda name: -SECONDS[SCENES[name]]):
        min(shares, key=lambda share: sum(SECONDS[SCENES[one]] for one in share)).append(name)
    return [[name for name in SCENES if name in share] for share in shares]
