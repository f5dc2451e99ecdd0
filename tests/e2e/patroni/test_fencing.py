"""Tests the script and the command of docs/how-to/fencing.md. Except in the last test, a
sleeping process stands in for PostgreSQL, and a script for pg_ctl."""
import contextlib
import os
import pathlib
import re
import shutil
import signal
import string

import pytest

from harness import BINARY, HTTP_PORT, PATIENT, ROOT, Process, Site, run_program, wait_for
from harness.acl import MASTER
from harness.patroni import require
from harness.topics.patroni_api import Port

GUIDES = pathlib.Path(ROOT, "docs", "how-to")
SCRIPT = str(GUIDES / "fence-primary.sh")
PG_CTL = """#!/bin/sh
[ "$1 $2" = "stop --mode=immediate" ] && kill -QUIT "$(head -n 1 "${5#--pgdata=}/postmaster.pid")"
"""


@pytest.fixture(name="server", scope="module")
def start_server():
    with Site(size=1, acl=True, extra=PATIENT) as cluster:
        yield cluster.wait_leader()


class FakePrimary:
    """The primary db1. It has no lock, and its Patroni reports a failure."""

    def __init__(self, server, data):
        self.server, self.data, self.liveness = server, data, 503
        self.api = Port("127.0.0.1", lambda _: (self.liveness, None))
        (data / "pg_ctl").write_text(PG_CTL)
        (data / "pg_ctl").chmod(0o755)
        command = ["env", "--default-signal", shutil.copy(shutil.which("sleep"), data), "120"]
        self.postgres = Process("postgres", command, data / "postgres.log", cwd=data)
        (data / "PG_VERSION").write_text("15\n")
        (data / "postmaster.pid").write_text("%d\nready   \n" % self.postgres.pid)
        self.arguments = {
            "PREFIX": "service/" + data.name,
            "MEMBER": "db1",
            "DATA": str(data),
            "PATRONI": "http://127.0.0.1:%d" % self.api.number,
        }
        (data / "fence.token").write_text(MASTER + "\n")
        self.environment = os.environ | {
            "CONSUL_HTTP_ADDR": "%s:%d" % (server.address, HTTP_PORT),
            "CONSUL_HTTP_TOKEN_FILE": str(data / "fence.token"),
        }
        self.put("config", '{"ttl": 30}')

    def use_token_variable(self):
        """Passes the token as the manual of 1.2.0 did."""
        del self.environment["CONSUL_HTTP_TOKEN_FILE"]
        self.environment["CONSUL_HTTP_TOKEN"] = MASTER

    def use_stale_copy(self):
        """Names another data directory, whose postmaster.pid has the ID of this process."""
        self.arguments["DATA"] = str(self.data / "crashed")
        os.mkdir(self.arguments["DATA"])
        for name in ("PG_VERSION", "postmaster.pid"):
            shutil.copy(self.data / name, self.arguments["DATA"])

    def put(self, key, value):
        assert self.server.put(self.arguments["PREFIX"] + "/" + key, value)


@pytest.fixture(name="member")
def start_member(server, tmp_path):
    member = FakePrimary(server, tmp_path)
    yield member
    member.api.close()
    member.postgres.kill()


# Each case has a change, whether PostgreSQL is then stopped, and the script's exit status.
CASES = {
    "free lock": (lambda member: None, True, 0),
    "other holder": (lambda member: member.put("leader", "db10"), True, 0),
    "dead Patroni": (lambda member: member.api.close(), True, 0),
    "resumed": (lambda member: member.put("config", '{"pause":false}'), True, 0),
    "token in a variable": (FakePrimary.use_token_variable, True, 0),
    "own lock": (lambda member: member.put("leader", "db1"), False, 0),
    "working Patroni": (lambda member: setattr(member, "liveness", 200), False, 0),
    "paused": (lambda member: member.put("config", '{"pause":true}'), False, 0),
    "replica": (lambda member: (member.data / "standby.signal").touch(), False, 0),
    "reused process ID": (FakePrimary.use_stale_copy, False, 0),
    "other program": (lambda member: (member.data / "pg_ctl").unlink(), False, 1),
    "wrong URL": (lambda member: setattr(member, "liveness", 404), False, 1),
    "wrong prefix": (lambda member: member.arguments.update(PREFIX="service/other"), False, 1),
    "no token": (lambda member: (member.data / "fence.token").unlink(), False, 1),
    "no agent": (
        lambda member: member.environment.update(CONSUL_HTTP_ADDR="127.0.0.1:1"),
        False,
        1,
    ),
}


@pytest.mark.parametrize("change, stops, status", CASES.values(), ids=CASES)
def test_only_a_primary_without_a_lock_and_a_patroni_is_stopped(member, change, stops, status):
    change(member)
    command = [SCRIPT, *member.arguments.values()]
    assert run_program(command, env=member.environment).returncode == status
    if stops:
        member.postgres.expect_exit(-signal.SIGQUIT)
    else:
        member.postgres.send_signal(signal.SIGSTOP)  # An earlier SIGQUIT would be delivered first.
    state = os.waitid(os.P_PID, member.postgres.pid, os.WEXITED | os.WSTOPPED | os.WNOWAIT)
    assert state.si_status == (signal.SIGQUIT if stops else signal.SIGSTOP)


def watch_command(arguments):
    """Returns the command of the guide's unit."""
    line = re.search("ExecStart=/usr/bin/proconsul (.*)", (GUIDES / "fencing.md").read_text())[1]
    line = string.Template(line).substitute(arguments).replace("/usr/local/bin", str(GUIDES))
    return [BINARY, *line.split()]


def test_the_command_of_the_unit_follows_the_lock(member):
    member.put("leader", "db1")
    command = watch_command(member.arguments)
    with Process("watch", command, member.data / "watch.log", env=member.environment) as watch:
        wait_for("the first run of the script", lambda: member.api.paths, 60)
        member.put("leader", "db2")
        member.postgres.wait_exit(-signal.SIGQUIT)
        watch.stop()


@pytest.mark.deep
@pytest.mark.parametrize("fenced", [False, True])
def test_the_postgresql_of_a_frozen_patroni_accepts_writes_unless_it_is_fenced(fenced):
    with Site(1) as site:
        cluster = site.start_patroni(2)
        old, new = sorted(cluster.members, key=lambda member: not member.is_primary())
        if fenced:
            arguments = {"PREFIX": "service/" + old.scope, "MEMBER": old.name}
            arguments |= {"DATA": old.directory + "/pg", "PATRONI": "http://%s:8008" % old.address}
            environment = {"CONSUL_HTTP_ADDR": "%s:%d" % old.agent.endpoint()}
            watch = old.host.start("watch", *watch_command(arguments), env=environment)
        with contextlib.closing(old.connect(options="-c synchronous_commit=local")) as connection:
            old.process.pause()
            require("the promotion", new.is_primary)
            cluster.wait_dns(new)
            if fenced:
                wait_for("PostgreSQL to stop", lambda: not old.postmaster())
                assert "stopping PostgreSQL" in watch.log()
            else:
                connection.cursor().execute("INSERT INTO t VALUES ('old', 1)")
                assert old.sql("TABLE t") and not new.sql("TABLE t")
