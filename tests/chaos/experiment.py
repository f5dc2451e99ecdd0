"""Runs one schedule on one site, in the namespaces of isolation.launch()."""
import collections
import concurrent.futures
import contextlib
import hashlib
import os
import pathlib
import random
import time

import checks
import clocks
import history
import schedules
from balancer_site import BalancerDeployment, BalancerInjector, BalancerObserver
from changes import LOCAL_CLIENTS, ChangeInjector
from harness.database import EXPECTED, PGBOUNCER, RECOMMENDED, start_dnsmasq, start_pgbouncer
from harness.patroni import require
from harness.sources import is_proconsul
from harness.topics import deployment, site_config
from harness.topics.deployment import DECLARED, REGISTERED, Deployment, spawn_thread
from harness.topics.etcd_site import EtcdDeployment
from injector import NEED_VOLUMES, EtcdInjector, Injector, preload_disk_shim
from observer import SECOND_NAME, EtcdObserver, Observer

RECOVERY_MIN, RECOVERY_MAX = 12, 100  # seconds after the last event
CHANGES_RECOVERY_MAX = 45  # seconds; these schedules have a short ttl
RUN_MAX = 900  # seconds
DEDICATED_SERVERS = {"combined": 0, "small": 3, "dedicated": 5, "balancer": 3}


def is_fenced(job):
    """A fence needs failsafe_mode and Proconsul's agent. A host that gets another identity would
    need another file for it. A job without a `delay` has no fence."""
    schedule = job["schedule"]
    if job["product"] != "proconsul" or "delay" not in job or job.get("streaming_agent"):
        return False
    if schedules.has_balancer(schedule) or schedules.has_changes(schedule):
        return False
    return job["patroni"] == "recommended" or schedule["settings"]["failsafe_mode"]


def permits_early_failover(job):
    """An upgrade begins with 1.3.0, which permits none in quorum mode or for Patroni 3."""
    settings = job["schedule"]["settings"]
    is_excluded = settings["replication"] == "quorum" or settings["installed_patroni"]
    return not (is_excluded and schedules.has(job["schedule"], "upgrade"))


def patroni_settings(job):
    settings = job["schedule"]["settings"]
    modes = {"async": False, "sync": True, "strict": True, "quorum": "quorum"}
    result = {
        "synchronous_mode": modes[settings["replication"]],
        "synchronous_mode_strict": settings["replication"] == "strict",
        "failsafe_mode": settings["failsafe_mode"],
    }
    if job["patroni"] == "recommended":
        result.update(RECOMMENDED)
    if schedules.has_changes(job["schedule"]):
        result.update(schedules.CHANGE_TIMING)
    if is_fenced(job) and job["delay"] and result["synchronous_mode"]:
        result["proconsul"] = {"early_failover": job["delay"]}
    return result


def define_replica_service(member):
    """Adds a second instance of the primary's service, whose check fails on the primary."""
    check = {"http": "http://%s:8008/replica" % member.address, "interval": "5s"}
    service = {"id": "patroni-replica", "name": "patroni", "port": 5432, "tags": ["replica"]}
    member.agent.extra["services"] = [service | {"check": check}]


def start_site(job):
    """Returns a working site, and the primary's name."""
    schedule, settings = job["schedule"], job["schedule"]["settings"]
    declared = settings["services"] != "registered"
    if settings["installed_patroni"]:
        del os.environ["PYTHONPATH"]
    site_class = EtcdDeployment if job["product"] == "etcd" else Deployment
    if schedules.has_balancer(schedule):
        site_class = BalancerDeployment
    site = site_class(job, patroni_settings(job), DEDICATED_SERVERS[settings["layout"]])
    if schedules.has_changes(schedule) and settings["second_cluster"]:
        site.add_second_cluster()
        site.second.postgresql_settings["pg_hba"] = LOCAL_CLIENTS
    elif settings["second_cluster"] and job["product"] not in history.PEERS:
        site.add_second_cluster()
    for host in site.hosts:
        if schedules.has(schedule, "clock"):
            clocks.prepare(host)
        if schedules.has(schedule, *NEED_VOLUMES):
            deployment.format_volume(host)
            deployment.mount_volume(host)
    for member in site.databases if declared else ():
        member.api_listens_everywhere = True
        deployment.declare_service(member)
        if settings["services"] == "per-role":
            define_replica_service(member)
    if job["product"] in site_config.CONSULS:
        site_config.secured_consul(site, job["product"])
    elif job["product"] != "etcd":
        site_config.secured_proconsul(site)
    if job.get("streaming_agent"):
        site_config.streaming_agent(site, job["streaming_agent"])
    if schedules.has(schedule, "slow") and job["product"] not in history.PEERS:
        for agent in site.agents.values():
            if is_proconsul(agent.binary):  # Consul's streaming agent bypasses the C library.
                preload_disk_shim(site, agent)
    for member in site.databases:
        member.consul_settings["register_service"] = not declared
        if is_fenced(job):  # In an upgrade, the fence is installed before the servers restart.
            member.fence.enabled, member.fence.binary = True, site.install(job["new_binary"])
    site.start_agents()
    leader = site.raft_leader()
    site.start_databases(
        max(site.databases, key=lambda one: (one.agent is leader) == settings["primary_on_leader"])
    )
    if is_fenced(job):
        site.cluster.wait_fenced(early="proconsul" in site.settings and permits_early_failover(job))
    if site.second:
        if job["product"] != "etcd":  # Its database has the first cluster's system identifier.
            site.servers[0].store("service/second/clone-dismissed", "")
        site.second.start()
        require("the second cluster", lambda: site.resolve(SECOND_NAME, site.second.host))
    if job["product"] == "etcd":
        name = "127.0.0.1"
        site.start_proxy()
    else:
        name = DECLARED if declared else REGISTERED
        require("the name", lambda: all(site.resolve(name, host) for host in site.agents))
        start_dnsmasq(site.app.host)
    start_pgbouncer(site.app.host, name, 5432, PGBOUNCER)
    # Consul never syncs its node ID, but a real site has been running for more than a few seconds.
    site.app.host.run("sync", "--file-system", *map(deployment.volume, site.hosts))
    return site, name


def inspect(site, observer, has_doctor):
    """Records the state of the site as `final`."""
    final = {"failing": observer.failing_paths(), "rows": None, "streaming": 0, "audit": None}
    if has_doctor:
        final["audit"] = observer.run_doctor()
    final["upgraded"] = len({agent.binary for agent in site.agents.values()}) == 1
    observer.history.update(final=final, end=observer.now())
    primary = next(member for member in site.databases if member.name == observer.last_holder)
    with contextlib.suppress(*EXPECTED):
        ((final["rows"], final["streaming"]),) = primary.sql(
            "SELECT array(SELECT n FROM t), count(*) FROM pg_stat_replication "
            "WHERE state = 'streaming' HAVING NOT pg_is_in_recovery()"
        )


def read_journal(site):
    path = "/v1/operator/journal?stale"
    return require("the journal", lambda: [site.app.call("GET", path)])[0]


def read_incidents(observer):
    events = require("an explanation", lambda: observer.run_command("explain", "db").get("Events"))
    return [event["Incident"] for event in events if "Incident" in event]


def cpu_seconds():
    """Returns the CPU time of each program in this PID namespace, including its dead children."""
    totals = collections.Counter()
    for path in pathlib.Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            name, fields = path.read_text().split("(", 1)[1].rsplit(")", 1)
            if path.parent.name == str(os.getpid()):
                name = "test"
            totals[name] += sum(map(int, fields.split()[11:15])) / os.sysconf("SC_CLK_TCK")
    return totals


def limit_duration():
    time.sleep(RUN_MAX)
    raise TimeoutError("the run has not ended within %d s" % RUN_MAX)


def run(job):
    """Saves the history among the logs."""
    spawn_thread(limit_duration)
    launched, schedule = time.monotonic(), job["schedule"]
    has_doctor = job["product"] not in history.PEERS and not job.get("streaming_agent")
    observer_class, injector_class = Observer, Injector
    if job["product"] == "etcd":
        observer_class, injector_class = EtcdObserver, EtcdInjector
    if schedules.has_balancer(schedule):
        observer_class, injector_class = BalancerObserver, BalancerInjector
    delay_max, recovery_max = 12, RECOVERY_MAX
    if schedules.has_changes(schedule):
        injector_class, delay_max, recovery_max = ChangeInjector, 5, CHANGES_RECOVERY_MAX
    site, name = start_site(job)
    observer = observer_class(site, name)
    record = observer.history
    record.update(schedule=schedule, product=job["product"], patroni=site.settings)
    record["fenced"] = is_fenced(job)
    record["streaming_agent"] = bool(job.get("streaming_agent"))
    record["digest"] = hashlib.sha256(pathlib.Path(job["new_binary"]).read_bytes()).hexdigest()
    for group in ("hosts", "servers", "databases"):
        record[group] = [host.name for host in getattr(site, group)]
    require("the first writes", lambda: not observer.failing_paths())
    # Patroni takes over its final timing, and the seed selects the phase of its loop.
    time.sleep(random.Random(schedule["seed"]).uniform(2, delay_max))
    injector = injector_class(site, observer, site.install(job["new_binary"]))
    observer.start()
    spawn_thread(injector.supervise)
    if has_doctor:
        spawn_thread(observer.watch_outages)
        spawn_thread(observer.watch_status)
        spawn_thread(observer.watch_sync)
    with concurrent.futures.ThreadPoolExecutor(len(schedule["events"])) as pool:
        list(pool.map(injector.perform, schedule["events"]))
    deadline = observer.now() + recovery_max
    time.sleep(RECOVERY_MIN)
    inspect(site, observer, has_doctor)
    while observer.now() < deadline and not checks.has_recovered(record):
        time.sleep(5)
        inspect(site, observer, has_doctor)
    if has_doctor:
        record["journal"] = read_journal(site)
        record["incidents"] = read_incidents(observer)
    record.update(cpu=cpu_seconds(), wall=time.monotonic() - launched)
    history.save(record, job["logs"] + "/history.json.gz")
    injector.stop_supervising()
