"""Tests how the process copes with its environment: closed standard streams, ignored or blocked
signals, and a second server that is started by mistake."""
import json
import os
import pathlib
import signal
import subprocess
import sys

from harness import BINARY, PATIENT, Site, run_program, wait_for

DEAF = """
import os, signal, sys
signal.signal(signal.SIGCHLD, signal.SIG_IGN)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGCHLD, signal.SIGTERM, signal.SIGHUP])
os.execvp(sys.argv[1], sys.argv[1:])
"""


INTERFACES = """
set -e
ip link set lo up
for number in 0 1 2; do
    ip link add bridge$number type bridge
    ip link set bridge$number up
done
ip addr add 172.17.0.1/16 dev bridge0
ip addr add 10.0.0.5/24 dev bridge1
ip addr add 169.254.3.3/16 dev bridge2
ip addr add 198.18.0.5/24 dev bridge2
ip route add default via 10.0.0.1 dev bridge1
for name in Private Public; do
    "$0" agent -dev -client "{{ Get${name}IP }}x" || true # no address: it says which it was given
done
"""


def close_standard_streams(server):
    server.wrapper = ["sh", "-c", 'exec "$@" <&- >&- 2>&-', "sh"]


def disable_signals(server):
    """The server starts with SIGCHLD ignored, and SIGCHLD, SIGTERM and SIGHUP blocked."""
    server.wrapper = [sys.executable, "-c", DEAF]


def test_an_address_template_prefers_the_default_route_and_skips_link_local_addresses():
    """Regression test: {{ GetPrivateIP }} chose the first interface, a container bridge, and {{
    GetPublicIP }} chose a link-local address (169.254.0.0/16). In this setup, Consul 1.8.7 picks
    10.0.0.5 and finds no public address."""
    done = run_program(["unshare", "-n", "sh", "-c", INTERFACES, BINARY], stdin=subprocess.DEVNULL)
    assert "invalid ip address: 10.0.0.5x" in done.stderr, done.stderr
    assert "invalid ip address: x" in done.stderr, done.stderr


def test_closed_standard_streams_are_not_reused_for_files():
    """Regression test: with stderr closed, data_dir/.lock was opened as descriptor 2 and received
    the log output."""
    with Site(size=1, prepare=close_standard_streams) as cluster:
        server = cluster.servers[0]
        assert server.put("key", "value")
        streams = [os.readlink("/proc/%d/fd/%d" % (server.process.pid, fd)) for fd in range(3)]
        assert streams == ["/dev/null"] * 3
        assert server.stop() == 1
        assert os.path.getsize(os.path.join(server.data_dir, ".lock")) == 0


def test_only_an_idle_thread_receives_sigchld():
    """The signal would stay pending in a thread that waits for a frozen disk, and every script
    check would time out meanwhile."""

    def receivers():
        for thread in pathlib.Path("/proc/%d/task" % server.process.pid).iterdir():
            lines = (thread / "status").read_text().splitlines()
            fields = dict(line.split(":", 1) for line in lines)
            if not int(fields["SigBlk"], 16) >> (signal.SIGCHLD - 1) & 1:
                yield fields["Name"].strip()

    with Site(size=1) as cluster:
        server = cluster.servers[0]
        wait_for("the signal masks", lambda: list(receivers()) == ["proconsul-child"], 60)


def test_signals_that_the_parent_ignored_or_blocked_work():
    """Regression test: with SIGCHLD ignored, every script check was critical regardless of its exit
    status."""
    with Site(size=1, extra={"enable_script_checks": True}, prepare=disable_signals) as cluster:
        server = cluster.servers[0]
        check = {"Name": "script", "Args": ["sleep", "0.1"], "Interval": "1s", "Status": "warning"}
        status, _, body = server.request("PUT", "/v1/agent/check/register", json.dumps(check))
        assert status == 200, body
        wait_for(
            "a result",
            lambda: server.get_json("/v1/agent/checks")["script"]["Status"] != "warning",
            60,
        )
        assert server.get_json("/v1/agent/checks")["script"]["Status"] == "passing"
        assert server.stop() == 1


def test_a_second_server_leaves_the_first_ones_files_alone():
    """Regression test: a server that failed to start because data_dir was in use removed the
    running server's pid file."""
    with Site(size=1) as cluster:
        server = cluster.servers[0]
        pid_file = os.path.join(cluster.dir, "pid")
        server.stop()
        cluster.extra["pid_file"] = pid_file
        server.start()
        cluster.wait_leader()
        second = run_program(server.command(), stdin=subprocess.DEVNULL)
        assert second.returncode == 1
        assert "in use by another process" in second.stderr
        with open(pid_file, encoding="utf-8") as file:
            assert int(file.read()) == server.process.pid
        assert server.stop() == 1
        assert not os.path.exists(pid_file)


def test_a_signal_right_after_a_leave_request_does_not_interrupt_the_leave():
    """Service managers run ExecStop= to make the server leave, and send SIGTERM as soon as that
    returns.

    Regression test: the server treated that SIGTERM as a second signal and exited immediately, so
    it stayed in the Raft configuration."""
    with Site(size=3, extra=PATIENT) as cluster:
        leader = cluster.wait_leader()
        server = next(server for server in cluster.servers if server is not leader)
        assert server.request("PUT", "/v1/agent/leave")[0] == 200
        server.process.send_signal(signal.SIGTERM)
        server.process.wait_exit(0)
        servers = leader.get_json("/v1/operator/raft/configuration")["Servers"]
        assert server.name not in {peer["Node"] for peer in servers}
        members = leader.get_json("/v1/agent/members")
        # 3 means "left"
        assert {member["Name"]: member["Status"] for member in members}[server.name] == 3


def test_a_blocked_worker_does_not_block_shutdown():
    """Regression test: a graceful shutdown waited forever for a blocked worker thread. The test
    blocks a worker by making it open a FIFO that has no reader."""
    with Site(size=1) as cluster:
        server = cluster.servers[0]
        service = json.dumps({"Name": "service"})
        assert server.request("PUT", "/v1/agent/service/register", service)[0] == 200
        directory = os.path.join(server.data_dir, "services")
        name = wait_for(
            "the file of the service",
            lambda: [name for name in os.listdir(directory) if "." not in name],
            60,
        )[0]
        os.mkfifo(os.path.join(directory, name + ".tmp"))
        assert server.request("PUT", "/v1/agent/service/register", service)[0] == 500
        server.process.may_stall = True
        assert server.stop(60) == 1
        assert "did not close" in server.log()
