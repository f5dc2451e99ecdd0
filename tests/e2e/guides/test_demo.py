"""Runs `sh server/run.sh --demo` as a newcomer does, from a copy of its files."""
import json
import os
import pathlib
import re
import shutil
import signal
import socket
import tempfile
import urllib.error
import urllib.request

import psutil
import pytest
import yaml

from harness import BINARY, ROOT, Process, blocks, run_program, wait_for
from harness.database import DNSMASQ
from harness.host import run_as_owner
from harness.logs import LOGS
from harness.network import free_network
from harness.process import check_output

README = blocks("../README.md")
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))
MOVE = r"The writer moved to db-(\d) after a pause of ([\d.]+) s\. Rows lost: (\d+) of (\d+)\."


# The wordings that depend on the machine's timing, with the one that the manual shows.
WORDINGS = {
    r"(up to|at least|0 to) 0 without|an unknown time without": "about 0 without",
    r"([<>]|0 to )0 down|length unknown": "~0 down",
    r"passed its health check|reported that it was the leader": "was published as the primary",
}


class Demo:
    def __init__(self, directory, network):
        self.directory = pathlib.Path(directory)
        self.network = network
        self.process = None
        (self.directory / "server/package").mkdir(parents=True)
        for name in ("server/run.sh", "server/demo.py", "server/package/debian.sh"):
            shutil.copy(os.path.join(ROOT, name), self.directory / name)
        self.environment = {
            "PATH": "/usr/bin:/bin",
            "PROCONSUL_BINARY": shutil.copy(BINARY, directory),
            "PROCONSUL_NETWORK": network.rstrip("."),
        }

    def start(self, **user):
        # The demo must ignore the settings with which its user reaches a real cluster.
        foreign = {"PGSSLMODE": "require", "PATRONI_SCOPE": "real", "http_proxy": "127.0.0.1:1"}
        self.process = Process(
            "the demo",
            ["env", "--default-signal", "sh", "server/run.sh", "--demo"],
            self.directory / "demo.log",
            cwd=self.directory,
            env={**self.environment, **foreign},
            start_new_session=True,
            **user,
        )

    def output(self):
        return self.process.log()

    def wait_output(self, text, count=1):
        def printed():
            assert self.process.alive(), "the demo has exited"
            return self.output().count(text) >= count

        wait_for(text, printed, 300)

    def shell(self, command):
        return run_program(["sh", "-c", command], cwd=self.directory, env=self.environment)

    def try_suggestion(self, word, arguments=""):
        """Runs the suggested command that contains `word`, and returns its output."""
        suggestions = self.output().partition("Try these commands")[2].splitlines()[1:]
        line = next(line for line in suggestions if word in line)
        done = self.shell(line.partition("#")[0] + " " + arguments)
        assert done.returncode == 0, done
        return done.stdout

    def descendants(self):
        return psutil.Process(self.process.pid).children(recursive=True)

    def databases(self):
        """Returns the directory that holds the databases."""
        commands = self.shell("ps -ww -o args= " + " ".join(str(p.pid) for p in self.descendants()))
        return re.search(r"/tmp/proconsul-demo-\w+", commands.stdout)[0]

    def check_cleanup(self, stop, status):
        """Calls `stop`, and checks the exit status. No process, port or database may remain."""
        processes, databases = self.descendants(), self.databases()
        stop()
        self.process.wait_exit(status)
        assert psutil.wait_procs(processes, 30)[1] == []
        assert self.network not in self.shell("ss -Hlntu").stdout
        assert not os.path.exists(databases)

    def press_ctrl_c(self):
        os.killpg(self.process.pid, signal.SIGINT)


@pytest.fixture(name="demo")
def demo_fixture():
    network, claim = free_network()
    # Like /root, this directory is closed to other users.
    with claim, tempfile.TemporaryDirectory(prefix="source tree ") as directory:
        demo = Demo(directory, network)
        yield demo
        if demo.process:
            demo.process.expect_exit(130)
            demo.process.stop()
        for path in demo.directory.glob("build/run/*.log"):
            LOGS.paths.add(str(path))
            check_output(path.name, path.read_text(errors="replace"))
        LOGS.save(directory)


def without_numbers(text):
    """Also removes the units and the line breaks, which depend on the numbers."""
    return " ".join(re.sub(r"[\d.]+ ([kM]?B|s|min)\b|\d+", "0", text).split())


def statements_of(output):
    """Splits a command's output into its lines, with their continuations and without numbers."""
    text = "\n".join(map(without_numbers, re.split(r"\n(?! {10})", output)))
    for pattern, usual in WORDINGS.items():
        text = re.sub(pattern, usual, text)
    return set(text.splitlines()) - {""}


def check_examples(demo):
    """Each line of the manual's examples must appear in the output of `status` and `explain`."""

    def output_of(arguments):
        address = "CONSUL_HTTP_ADDR=%s1:8500" % demo.network
        return demo.shell('%s "$PROCONSUL_BINARY" %s' % (address, arguments)).stdout

    example = blocks("how-to/explain-failover.md")["explain"]
    assert example.startswith(README["explain"])
    # After a stall of the machine, the evidence can lead to other incidents than the usual ones.
    causes = re.findall(r'"Cause": "([\w-]+)"', output_of("explain -format=json patroni"))
    fence, failover, name, switchover, end = example.split("\n\n")
    usual = {"holder-stopped": failover, "not-in-dns": name, "switchover": switchover}
    shown = [fence, end, *(text for cause, text in usual.items() if cause in causes)]
    assert len(shown) > 2, causes
    shown.append(blocks("how-to/monitoring.md")["status"])

    def all_printed():
        # A busy disk gives a warning.
        status = re.sub(r"WARNING(\. Every cluster has a primary).*", r"OK\1.", output_of("status"))
        printed = statements_of(status + output_of("explain patroni"))
        if missing := statements_of("\n".join(shown)) - printed:
            raise ValueError("%s is not in %s" % (missing, printed))
        return True

    wait_for("the manual's examples", all_printed, 60, interval=1)


def check_readme(demo, primary):
    """Runs the README's commands, and compares its settings with those that the tests use."""

    def output_of(name):
        done = demo.shell("set -e\n" + README[name].replace("127.0.0.", demo.network))
        assert done.returncode == 0, done
        return done.stdout

    assert "".join(output_of("lock").split()) == "".join(re.findall("# (.*)", README["lock"]))
    address, *replicas = output_of("names").splitlines()
    assert address == primary and len(replicas) == 2
    example = re.findall("# (.*)", README["names"])[1]
    assert {without_numbers(record) for record in replicas} == {without_numbers(example)}

    settings = yaml.safe_load(README["patroni"].replace("127.0.0.1", demo.network + "11"))
    path = pathlib.Path(demo.databases(), "db-1/patroni.yml")
    used = yaml.safe_load(path.read_text(encoding="utf-8"))
    assert settings["consul"].items() <= used["consul"].items()
    assert README["dnsmasq"] in DNSMASQ


def check_strangers(demo):
    """Tries what a local user without access to the demo's files could do to the cluster."""

    def status_of(method, url, body=b"{}"):
        try:
            return OPENER.open(urllib.request.Request(url, body, method=method), timeout=30).status
        except urllib.error.HTTPError as error:
            with error:
                return error.status

    api = "http://%s1:8500/v1/" % demo.network
    (lock,) = json.load(OPENER.open(api + "kv/service/patroni/leader", timeout=30))
    for method, path, body in [
        ("PUT", "kv/service/patroni/config", b"{}"),
        ("DELETE", "kv/?recurse", None),
        ("PUT", "session/destroy/" + lock["Session"], None),
        ("PUT", "session/renew/" + lock["Session"], None),
        ("PUT", "catalog/deregister", b'{"Node": "db-1"}'),
        ("PUT", "agent/leave", None),
        ("GET", "snapshot", None),
    ]:
        assert status_of(method, api + path, body) == 403, path
    assert json.load(OPENER.open(api + "agent/self"))["Stats"]["serf_lan"]["encrypted"] == "true"
    for address in (demo.network + host for host in ("11", "12", "13")):
        assert status_of("PATCH", "http://%s:18008/config" % address) == 401
        for login in "user=postgres", "user=replicator replication=true":
            done = demo.shell("psql -w 'host=%s port=15432 %s' -c ''" % (address, login))
            assert "no password supplied" in done.stderr, done
    private = [demo.directory / "build/run", *pathlib.Path(demo.databases()).glob("db-*")]
    assert [path.stat().st_mode & 0o77 for path in private] == [0] * 4
    token = (demo.directory / "build/run/token").read_text()
    assert token not in demo.output() + demo.shell("ps -eww -o args=").stdout


@pytest.mark.parametrize("user", ["root", pytest.param("ordinary", marks=pytest.mark.deep)])
def test_the_demo_fails_over_and_leaves_nothing_running(demo, user):
    demo.start(**(run_as_owner(demo.directory) if user == "ordinary" else {}))
    demo.wait_output("Ctrl-C stops everything")
    output = demo.output()
    switchover, failover = re.findall(MOVE, output)
    assert switchover[2] == failover[2] == "0" and 0 < int(switchover[3]) < int(failover[3])
    fence = demo.directory / ("build/run/db-%s-fence.log" % switchover[0])
    assert "reason=succeeded" in fence.read_text()
    named = re.findall(r"master\.patroni\.service\.consul\n +(\S+)", output)
    assert named == [demo.network + "1" + number for number in ("1", switchover[0], failover[0])]
    replicas = re.findall(r"15432 db-(\d)\.node", output)
    assert sorted(replicas[:2] + ["1"]) == sorted(replicas[2:] + [failover[0]]) == ["1", "2", "3"]

    assert without_numbers(README["demo"]) in without_numbers(output)

    check_examples(demo)
    check_readme(demo, named[-1])

    applied = demo.shell(
        '"$PROCONSUL_BINARY" site create -server s=10.0.0.1'
        " && grep -Ev '^(ttl|retry_timeout):' site/recommended-dcs.yml"
        " | patronictl -c build/run/patronictl.yml edit-config --force --apply -"
    )
    assert "Not changed" in applied.stdout, applied

    second = demo.shell("PROCONSUL_NETWORK=127.255.255 sh server/run.sh")
    assert second.returncode == 1 and "another run.sh" in second.stderr

    assert b"Proconsul" in OPENER.open(re.search(r"http://\S+/ui/", output)[0], timeout=30).read()
    # A busy disk gives a warning, which the demo accepts too.
    status = demo.try_suggestion(" status", "|| echo exit=$?")
    assert "Every cluster has a primary" in status
    assert "exit=" not in status or ("exit=1\n" in status and "Disk writes on" in status), status
    check_strangers(demo)
    demo.try_suggestion("kill -9")
    demo.wait_output("restarting it")
    assert demo.try_suggestion("psql", "-Atc 'SELECT inet_server_addr()'").strip() == named[-1]
    standby = re.search(r"(db-\d).*Sync Standby", demo.try_suggestion(" list"))[1]
    demo.try_suggestion("the primary's Patroni")
    demo.wait_output("Rows lost: 0 of", count=3)
    demo.wait_output("starting it again")
    assert "moved to " + standby in demo.output().rpartition("Ctrl-C stops everything")[2]

    def find_standby():
        members = demo.try_suggestion(" list")
        return members.count("running") + members.count("streaming") == 3 and re.search(
            r"(db-\d).*Sync Standby", members
        )

    standby = wait_for("the cluster's recovery", find_standby, 120, interval=1)[1]
    demo.try_suggestion("switchover", "--force --candidate " + standby)
    demo.wait_output("Rows lost: 0 of", count=4)

    demo.check_cleanup(demo.press_ctrl_c, 130)
    assert "Traceback" not in demo.output()
    assert demo.output().count("restarting it") == 1  # The demo would also hide a crash.


@pytest.mark.deep
@pytest.mark.parametrize("event", ["ctrl-c", "script killed", "patroni killed"])
def test_an_early_end_leaves_nothing_running(demo, event):
    demo.start()
    wait_for("the replicas to start", (demo.directory / "build/run/db-3-patroni.log").exists, 120)
    if event == "ctrl-c":
        demo.check_cleanup(demo.press_ctrl_c, 130)
    elif event == "script killed":
        demo.check_cleanup(demo.process.kill, -signal.SIGKILL)
    else:
        demo.check_cleanup(next(p for p in demo.descendants() if p.name() == "patroni").kill, 1)
        assert "-patroni.log ends with" in demo.output()


@pytest.mark.parametrize("host, port", [(1, 8500), (5, 8302), (12, 15432), (13, 18008), (21, 8600)])
def test_a_busy_port_is_named_before_anything_starts(demo, host, port):
    address = demo.network + str(host)
    with socket.create_server((address, port)):
        done = demo.shell("sh server/run.sh --demo")
    assert done.returncode == 1 and "port %d of %s is in use" % (port, address) in done.stderr
    assert not (demo.directory / "build").exists()
