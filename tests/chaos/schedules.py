"""Turns a seed into the settings of a site and a list of events.

An event names roles and not hosts, so that it means the same in each run and for each product.
Its `pick` chooses among several hosts with one role.

The ranges of seeds differ as follows:
- Below 1000, some kinds of event are missing, so that these seeds keep their schedules.
- From 2000 on, two of three killed agents are restarted, as by systemd.
- The 3000s cut an agent off from the servers, and disturb the primary meanwhile.
- The 4000s have "changes", a ttl of 20 s, and no etcd. A host returns with another scope or as a
  copy on another site, or two hosts exchange addresses. Meanwhile, an agent is recreated or Patroni
  restarts in a pause, and the lock is freed or the application's agent is cut off. Seed 4019 can
  fail check 2, because a host takes the primary's address before gossip notices.
- The 5000s begin with a power cut, after which the primary's or the standby's host may boot up to
  55 s late. From 10000 on, that is one of the random events.
- The 6000s give each database host HAProxy instead of an agent. It passes TLS through, keeps
  Patroni on one server while that can read a key, and fails only with its host. Two faults hit the
  primary's server, one of them around a change of primary. From 6500 on, they repeat the others
  with the other version of Patroni.
- The 7000s have a switchover, and 40 s later a second one or the loss of the new primary. Most
  define a service for each role in files.
- The 8000s would have two primaries without a fence, or need it for a failover: the primary's
  Patroni fails, or its host is cut off or paused, for longer than the ttl.
- The 8000s and the seeds from 10000 on have up to two faults of a fence, in addition to their other
  events. Half of those begin within seconds of another event. They also have up to two of an
  operator's commands, unless the site begins with the previous release.
"""
import random

LAST_START, LAST_END = 55, 75  # seconds
ANY_HOST = ["primary", "primary", "standby", "replica", "leader", "leader", "follower"]
WEIGHTS = {
    "kill": 5,
    "pause": 3,
    "starve": 2,
    "cut": 6,
    "delay": 3,
    "degrade": 3,
    "freeze": 2,
    "snapshot": 2,
    "fill": 2,
    "revert": 2,
    "power": 3,
    "switchover": 3,
    "maintenance": 1,
    "restart": 3,
    "reload": 1,
    "upgrade": 1,
    "replace": 1,
}
# A fault is well within Patroni's retry_timeout, near it, or about as long as the TTL.
DURATIONS = [(1, 3), (6, 14), (20, 50), (20, 50)]

# A seed must keep its schedule, because results are published under its number. Only the seeds
# from FULL_SET on therefore have the following events and durations.
FULL_SET = 1000
MORE_WEIGHTS = {"flap": 3, "refuse": 3, "slow": 2, "clock": 2}
MORE_DURATIONS = [(3, 6), (14, 20)]
LONG_DURATION = (61, 80)
# From this seed on, systemd restarts two of three killed agents. The others stay down.
SUPERVISED = 2000
RESTART_DELAY = 0.5  # seconds; RestartSec in server/package/proconsul.service
# These seeds cut an agent off from the servers, and disturb the primary meanwhile.
CUT_OFF = range(3000, 4000)
# These seeds have a load balancer instead of the database hosts' agents. Their second half repeats
# the first with the other version of Patroni.
BALANCER = range(6000, 7000)
# These seeds change the site. They use Patroni's shortest ttl, so that keys expire within a run.
CHANGES = range(4000, 5000)
CHANGE_TIMING = {"ttl": 20, "loop_wait": 3, "retry_timeout": 8}
HOST_CHANGES = ("rescope", "copy", "exchange")
CHANGES_END = 36  # seconds
# These seeds begin with a power cut of the whole site. From BLACKOUTS_AT_RANDOM on, that is an
# event like any other.
BLACKOUTS = range(5000, 6000)
# These seeds change the primary twice, and have no other fault.
IN_A_ROW = range(7000, 8000)
# These seeds begin with a fault that would cause a second primary or a long pause without a fence.
FENCING = range(8000, 9000)
BLACKOUTS_AT_RANDOM, BLACKOUT_WEIGHT = 10000, 3
# The commands in commands.py, with the longest time from saving a snapshot to restoring it.
COMMANDS = {"undo_setting": 0, "restore_key": 0, "alias": 0, "restore": 20, "refused_restore": 40}

# A schedule that is written by hand changes some of these settings.
PLAIN_SETTINGS = {
    "layout": "combined",
    "replication": "sync",
    "failsafe_mode": False,
    "services": "registered",
    "installed_patroni": False,
    "primary_on_leader": False,
    "busy": False,
    "second_cluster": False,
}


def draw_settings(rng):
    replication = rng.choice(["async", "async", "sync", "sync", "sync", "strict", "quorum"])
    layout = rng.choice(["combined", "combined", "dedicated"])
    if replication in ("sync", "strict"):
        rng.random()  # Without this draw, the published seeds would get other schedules.
    return PLAIN_SETTINGS | {
        "layout": layout,
        "replication": replication,
        "failsafe_mode": rng.random() < 0.3,
        "services": rng.choice(["registered", "registered", "declared"]),
        # Debian 12's Patroni has no quorum mode.
        "installed_patroni": replication != "quorum" and rng.random() < 0.2,
        "primary_on_leader": rng.random() < 0.33,
    }


def draw_program(rng, more=()):
    program = rng.choice(["agent"] * 7 + ["patroni", "postgres"] * 2 + ["client", *more])
    if program == "client":
        return {"program": rng.choice(["agent", "dnsmasq", "pgbouncer"]), "role": "app"}
    if program in ("patroni", "postgres"):
        return {"program": program, "role": rng.choice(["primary", "standby"])}
    return {"program": program, "role": rng.choice(ANY_HOST)}


def draw_link(rng):
    links = [("primary", "everyone"), ("primary", "leader")] * 3 + [
        ("primary", "servers"),
        ("primary", "standby"),
        ("standby", "everyone"),
        ("leader", "everyone"),
        ("leader", "follower"),
        ("app", "leader"),
        ("app", "servers"),
    ]
    role, peer_role = rng.choice(links)
    return {
        "role": role,
        "peer_role": peer_role,
        "direction": rng.choice(["both", "both", "both", "in", "out"]),
        "port": rng.choice([None] * 9 + [8300, 8300, 8301, 5432, 8008]),
    }


def draw_blackout(rng):
    """The host that has the role `late` boots `late_seconds` after the others."""
    event = {"kind": "power", "role": "everyone", "seconds": rng.randint(2, 15)}
    if late := rng.choice(["primary", "primary", "standby", None]):
        event.update(late=late, late_seconds=rng.randint(5, 55))
    return event


def draw_details(rng, kind):
    if kind == "blackout":
        return draw_blackout(rng)
    if kind == "kill":
        return draw_program(rng, ["host"])
    if kind in ("pause", "starve"):
        return draw_program(rng, ["host"] * 5)
    if kind in ("restart", "reload"):
        return draw_program(rng) | {"seconds": 0}
    if kind in ("cut", "refuse"):
        return draw_link(rng)
    if kind == "flap":
        down, up = rng.choice([(0.5, 2), (2, 2), (4, 1), (3, 7)])
        return draw_link(rng) | {"down": down, "up": up}
    if kind == "slow":
        role = rng.choice(ANY_HOST + ["servers", "servers"])
        return {"role": role, "sync_seconds": rng.choice([0.1, 0.5, 1.5])}
    if kind == "clock":
        step = rng.choice([-40, -5, 5, 40, 3600])
        return {"role": rng.choice(ANY_HOST), "step": step, "seconds": max(0, -step)}
    if kind == "delay":
        return draw_link(rng) | {"round_trip": rng.choice([0.1, 0.7, 0.7, 2])}
    if kind == "degrade":
        return draw_link(rng) | {"drops": rng.choice(["5%", "30%", "large", "syn"])}
    if kind in ("freeze", "fill"):
        return {"role": rng.choice(ANY_HOST + ["servers", "servers", "app"])}
    if kind == "snapshot":
        return {"role": rng.choice(["leader", "servers", "servers"])}
    if kind == "power":
        return {"role": rng.choice(ANY_HOST + ["servers", "backend"])}
    if kind in ("revert", "replace"):
        roles = {"revert": ["follower", "follower", "leader"], "replace": ["follower", "replica"]}
        return {"role": rng.choice(roles[kind]), "seconds": rng.randint(1, 15)}
    if kind == "maintenance":
        return {"role": "primary"}
    return {"role": {"switchover": "primary", "upgrade": "everyone"}[kind], "seconds": 0}


def draw_cut_off(rng):
    """Only port 8300 is affected, because the servers may also be the database hosts."""
    cut = {
        "kind": rng.choice(["cut", "cut", "refuse"]),
        "at": 2,
        "seconds": round(rng.uniform(25, 60), 1),
        "role": rng.choice(["app", "app", "primary"]),
        "peer_role": "servers",
        "direction": rng.choice(["both", "both", "in", "out"]),
        "port": 8300,
    }
    disturbance = rng.choice(
        [
            {"kind": "switchover", "seconds": 0},
            {"kind": "switchover", "seconds": 0},
            {"kind": "restart", "program": "patroni", "seconds": 0},
            {"kind": "power", "seconds": rng.randint(3, 20)},
        ]
    )
    disturbance.update(at=round(rng.uniform(5, 20), 1), role="primary")
    return [event | {"pick": rng.randrange(60)} for event in (cut, disturbance)]


def draw_move(rng):
    """Returns a fault that makes the load balancer move the primary's Patroni to another server."""
    server = "primary's server"
    link = {"role": "primary", "peer_role": server, "direction": "both", "port": None}
    fault = rng.choice(
        [
            {"kind": "kill", "program": "agent", "role": server},
            {"kind": "pause", "program": "agent", "role": server},
            {"kind": "power", "role": server},
            link | {"kind": rng.choice(["cut", "refuse"])},
            link | {"kind": "cut", "role": server, "peer_role": "servers"},
        ]
    )
    return fault | {"seconds": rng.randint(10, 30)}


def draw_without_agents(rng):
    """Returns a random event. A fault of a database host's agent hits that Patroni's server."""
    weights = WEIGHTS | MORE_WEIGHTS | {"upgrade": 0}
    (kind,) = rng.choices(list(weights), list(weights.values()))
    seconds = round(rng.uniform(*rng.choice(DURATIONS + MORE_DURATIONS)), 1)
    event = {"kind": kind, "seconds": seconds} | draw_details(rng, kind)
    needs_agent = event.get("program") == "agent" or kind in ("freeze", "fill", "slow")
    if needs_agent and event["role"] in ("primary", "standby", "replica"):
        event["role"] += "'s server"
    return event


def generate_balancer(seed):
    """Patroni is moved twice, and a random event is added. The primary is switched over, restarted
    or loses power, shortly before or during the first move."""
    half, number = divmod(BALANCER.index(seed), len(BALANCER) // 2)
    rng = random.Random(BALANCER[number])
    settings = draw_settings(rng) | {"layout": "balancer", "services": "registered"}
    settings["installed_patroni"] = (half + number) % 2 == 1
    if settings["installed_patroni"] and settings["replication"] == "quorum":
        settings["replication"] = "sync"
    disturbance = rng.choice(
        [
            {"kind": "switchover", "seconds": 0},
            {"kind": "switchover", "seconds": 0},
            {"kind": "restart", "program": "patroni", "seconds": 0},
            {"kind": "power", "seconds": rng.randint(45, 50)},  # The lock expires meanwhile.
        ]
    )
    events = [
        draw_move(rng) | {"at": 6},
        disturbance | {"at": round(rng.uniform(2, 16), 1), "role": "primary"},
        draw_without_agents(rng) | {"at": round(rng.uniform(2, 35), 1)},
        draw_move(rng) | {"at": round(rng.uniform(42, LAST_START), 1)},
    ]
    events.sort(key=lambda event: event["at"])
    events = [event | {"pick": rng.randrange(60)} for event in events]
    return {"seed": seed, "settings": settings, "events": events}


def draw_host_change(rng, kind):
    """The hosts are off for `down` seconds, in which gossip can notice. With `clean`, Patroni shuts
    down first."""
    event = {"kind": kind, "at": 1, "seconds": CHANGES_END - 1, "program": "host"}
    event.update(down=rng.randint(6, 9), clean=rng.random() < 0.5)
    if kind == "rescope":
        role = rng.choice(["primary", "primary", "replica"])
        return event | {"role": role, "returns_as": role}
    if kind == "copy":
        return event | {"role": rng.choice(["primary", "replica", "replica"])}
    partner = rng.choice(["second", "second", "replica"])
    return event | {"role": "primary", "partner": partner, "seconds": rng.randint(28, 34)}


def draw_program_change(rng, number, at, role):
    if number < 2:
        event = {"kind": "recreate", "program": "agent", "leaves": number == 0}
        return [event | {"at": at, "seconds": rng.randint(1, 2), "role": role}]
    restart = {"kind": "restart_paused", "program": "patroni", "role": role}
    return [
        {"kind": "maintenance", "at": at, "seconds": 12, "role": "everyone"},
        restart | {"at": at, "seconds": rng.randint(3, 5)},
    ]


def draw_doubt(rng, at, has_primary):
    """Either the application's agent loses the servers, or the lock is free for some seconds."""
    if has_primary and rng.random() < 0.5:
        return [
            {"kind": "pause", "program": "patroni", "role": "standby", "at": at, "seconds": 6},
            {"kind": "restart", "program": "patroni", "role": "primary", "at": at, "seconds": 0},
        ]
    cut = {"role": "app", "peer_role": "servers", "direction": "both", "port": 8300}
    return [cut | {"kind": rng.choice(["cut", "refuse"]), "at": at, "seconds": 8}]


def generate_changes(seed):
    """While a host is changed, a program is changed too, and the agents get into doubt. Any nine
    consecutive seeds have all pairs of changes."""
    rng = random.Random(seed)
    change = draw_host_change(rng, HOST_CHANGES[seed % 3])
    settings = PLAIN_SETTINGS | {
        "layout": "small",
        "replication": rng.choice(["async", "sync"]),
        "failsafe_mode": rng.random() < 0.3,
        "services": rng.choice(["registered"] * 3 + ["declared"]),
        "installed_patroni": rng.random() < 0.2,
        "second_cluster": change.get("partner") == "second",
    }
    # The later event begins after the changed member's key has expired.
    times = [round(rng.uniform(9, 12), 1), round(rng.uniform(26, 28), 1)]
    if change["kind"] != "copy" and seed // 3 % 3 < 2:
        rng.shuffle(times)
    has_primary = change["clean"] or change["role"] != "primary"
    role = "primary"
    if not has_primary:
        role = "standby"
    events = [change, *draw_program_change(rng, seed // 3 % 3, times[0], role)]
    events += draw_doubt(rng, times[1], has_primary)
    events.append({"kind": "repair", "at": CHANGES_END + 2, "seconds": 0, "role": "everyone"})
    events = [event | {"pick": 0} for event in sorted(events, key=lambda event: event["at"])]
    return {"seed": seed, "settings": settings, "events": events}


def generate_in_a_row(seed):
    """The primary of the first change serves for longer than any estimate may be wrong by. Two of
    three seeds define the service in files, once for the primary and once for the replicas."""
    rng = random.Random(seed)
    settings = PLAIN_SETTINGS | {"services": "per-role" if seed % 3 else "registered"}
    second = {"kind": "power", "seconds": 55} if seed % 2 else {"kind": "switchover", "seconds": 0}
    events = [{"kind": "switchover", "seconds": 0, "at": 2}, second | {"at": rng.randint(42, 50)}]
    events = [event | {"role": "primary", "pick": 0} for event in events]
    return {"seed": seed, "settings": settings, "events": events}


def draw_lost_primary(rng):
    cut = {"kind": "cut", "peer_role": "everyone", "direction": "both", "port": None}
    faults = rng.choice(
        [
            [{"kind": "kill", "program": "patroni"}],
            [{"kind": "pause", "program": "patroni"}],
            [{"kind": "kill", "program": "patroni"}, {"kind": "kill", "program": "agent"}],
            [{"kind": "kill", "program": "patroni"}, cut],
            [{"kind": "pause", "program": "host"}],
            [cut],
        ]
    )
    common = {"at": 8, "seconds": rng.randint(50, 60), "role": "primary", "pick": 0}
    return [fault | common for fault in faults]


def draw_fence_fault(rng, others):
    """A fence that is killed for half a second is one that systemd restarts."""
    kind = rng.choice(["kill", "kill", "pause", "stop", "restart"])
    at = rng.uniform(2, LAST_START)
    if rng.random() < 0.5:
        at = max(1, rng.choice(others)["at"] + rng.uniform(-6, 3))
    seconds = min(rng.uniform(*rng.choice(DURATIONS + MORE_DURATIONS)), LAST_END - at)
    event = {"kind": kind, "program": "fence", "at": round(at, 1), "seconds": round(seconds, 1)}
    event.update(role=rng.choice(["primary", "primary", "standby", "replica"]), pick=0)
    if kind == "restart":
        event.update(seconds=0)
    if kind == "kill" and rng.random() < 0.5:
        event.update(supervised=True, seconds=RESTART_DELAY)
    return event


def draw_commands(seed, others):
    """They have their own random numbers, so that a seed keeps its other events. Each begins
    shortly before or after one of those."""
    rng = random.Random("commands %d" % seed)
    for command in rng.sample(list(COMMANDS), rng.choice([0, 1, 2, 2])):
        at = round(max(1, rng.choice(others)["at"] + rng.uniform(-6, 6)), 1)
        seconds = round(min(rng.uniform(0, COMMANDS[command]), LAST_END - at), 1)
        event = {"kind": "command", "command": command, "at": at, "seconds": seconds}
        yield event | {"role": rng.choice([*ANY_HOST, "app", "app"]), "pick": rng.randrange(60)}


def seeds_of_commit(digest, count):
    """Returns seeds for random schedules, which nobody can know before the commit exists."""
    first = BLACKOUTS_AT_RANDOM + int(digest[:10], 16)
    return list(range(first, first + count))


def generate(seed):
    if seed in CHANGES:
        return generate_changes(seed)
    if seed in BALANCER:
        return generate_balancer(seed)
    if seed in IN_A_ROW:
        return generate_in_a_row(seed)
    rng = random.Random(seed)
    settings, weights, events = draw_settings(rng), dict(WEIGHTS), []
    durations, long_fault = DURATIONS, False
    if seed >= FULL_SET:
        settings.update(busy=rng.random() < 0.25, second_cluster=rng.random() < 0.25)
        weights.update(MORE_WEIGHTS)
        durations, long_fault = DURATIONS + MORE_DURATIONS, rng.random() < 0.25
    if seed >= BLACKOUTS_AT_RANDOM:
        weights["blackout"] = BLACKOUT_WEIGHT
    for at in sorted([2] + [rng.uniform(2, LAST_START) for _ in range(rng.randint(3, 5))]):
        (kind,) = rng.choices(list(weights), list(weights.values()))
        if seed in BLACKOUTS and not events:
            kind = "blackout"
        seconds = round(min(rng.uniform(*rng.choice(durations)), LAST_END - at), 1)
        if long_fault and not events:
            seconds = round(rng.uniform(*LONG_DURATION), 1)
        event = {"kind": kind, "at": round(at, 1), "seconds": seconds, "pick": rng.randrange(60)}
        events.append(event | draw_details(rng, kind))
        if kind in ("revert", "replace"):  # Raft cannot survive the loss of two disks out of three.
            weights["revert"] = weights["replace"] = 0
        if kind in ("upgrade", "maintenance", "clock"):
            weights[kind] = 0
    if seed in CUT_OFF:
        events = sorted(draw_cut_off(rng) + events[1:3], key=lambda event: event["at"])
    if seed in FENCING:
        events = draw_lost_primary(rng) + events[-1:]
    for event in events:
        kills_agent = event["kind"] == "kill" and event["program"] == "agent"
        if seed >= SUPERVISED and seed not in FENCING and kills_agent and rng.random() < 2 / 3:
            event.update(supervised=True, seconds=RESTART_DELAY)
    # These draws come last, so that a seed keeps its other events.
    if seed in FENCING or seed >= BLACKOUTS_AT_RANDOM:
        events += [draw_fence_fault(rng, events) for _ in range(rng.choice([0, 1, 1, 2, 2]))]
        if not has({"events": events}, "upgrade"):
            events += list(draw_commands(seed, events))
        events.sort(key=lambda event: event["at"])
    return {"seed": seed, "settings": settings, "events": events}


def has(schedule, *kinds):
    return any(event["kind"] in kinds for event in schedule["events"])


def has_balancer(schedule):
    return schedule["settings"]["layout"] == "balancer"


def has_changes(schedule):
    return has(schedule, *HOST_CHANGES)


def describe(event):
    """Returns a short text for an event of a schedule or of a history."""
    words = [event["kind"], event.get("program"), event.get("command")]
    words.append("+".join(event.get("hosts", [])))
    words.append("(%s)" % event["role"])
    if "peer_role" in event:
        words.append({"both": "<->", "in": "<-", "out": "->"}[event["direction"]])
        peers = event.get("peers", [])
        words.append(peers[0] if len(peers) == 1 else event["peer_role"])
    details = "port round_trip drops down up sync_seconds step supervised partner clean leaves"
    for key in details.split() + ["late", "late_seconds"]:
        if event.get(key):
            words.append("%s=%s" % (key, event[key]))
    return " ".join(filter(None, words))
