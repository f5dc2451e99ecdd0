"""Tests the installed units under a real systemd."""
import json
import re

import pytest

from harness import Site, blocks, systemd, wait_for

BLOCKS = blocks("how-to/systemd.md")
CONFIG = (
    'data_dir = "/var/lib/proconsul"\nserver = true\nbootstrap_expect = 1\n'
    'bind_addr = "127.0.0.1"\n'
)
FENCE = "proconsul-fence@shop"
# Stands in for Patroni, which takes a moment to stop PostgreSQL before it releases its lock.
PATRONI = (
    "[Service]\nExecStart=sleep infinity\n"
    "ExecStop=sh -c 'sleep 0.5; proconsul kv delete %N && touch /run/released-%N'\n"
)


def show(machine, name):
    return machine.shell("systemctl show --value -p %s proconsul.service" % name).stdout.strip()


def configure(machine, more=""):
    machine.path("/etc/proconsul.d/proconsul.hcl").write_text(CONFIG + more)


def override(machine, unit, text):
    machine.shell("mkdir -p /etc/systemd/system/%s.d" % unit)
    machine.path("/etc/systemd/system/%s.d/override.conf" % unit).write_text(text)
    machine.shell("systemctl daemon-reload")


@pytest.fixture(name="machine")
def boot():
    with Site(0, systemd=True) as site:
        machine = site.add_host("machine", 1)
        machine.boot()
        machine.shell("mkdir -p /etc/proconsul.d")
        configure(machine)
        yield machine


def test_the_commands_in_the_guide_work(machine):
    for name in ("validate", "start", "check", "reload"):
        machine.shell(BLOCKS[name])
    assert "Serving http on the service manager's socket" in machine.unit_log()
    # The unit's sandbox must leave /proc, without which the store is an ordinary file.
    maps = machine.shell("cat /proc/%s/maps" % show(machine, "MainPID")).stdout
    assert "/memfd:proconsul-store" in maps
    machine.shell(BLOCKS["stop"])
    assert show(machine, "Result") == "success"


def test_a_server_takes_backups_unless_they_are_disabled(machine):
    def enabled():
        vitals = machine.shell("curl -sf 127.0.0.1:8500/v1/operator/vitals").stdout
        return json.loads(vitals)[0]["Backup"]["Enabled"]

    directory = machine.path("/var/lib/proconsul-backups")
    machine.shell("systemctl start proconsul")
    (backup,) = wait_for("a backup", lambda: list(directory.glob("*.snap")), 60)
    assert [path.stat().st_mode & 0o777 for path in (directory, backup)] == [0o700, 0o600]
    assert enabled()
    configure(machine, 'backup { directory = "" }\n')
    machine.shell("systemctl reload proconsul")
    wait_for("the end of the backups", lambda: not enabled(), 60)

    # The same unit runs client agents, which refuse backup.directory.
    client = CONFIG.replace("server = true\nbootstrap_expect = 1\n", "")
    machine.path("/etc/proconsul.d/proconsul.hcl").write_text(client)
    machine.shell("systemctl stop proconsul; rm -r /var/lib/proconsul/*")
    machine.shell("systemctl start proconsul; systemctl reload proconsul")
    assert list(directory.iterdir()) == [backup]


@pytest.mark.parametrize("patroni", ["patroni", "patroni@main"])
def test_patroni_stops_before_the_agent_at_shutdown(machine, patroni):
    for name in ("patroni.service", "patroni@.service"):
        machine.path("/usr/lib/systemd/system/" + name).write_text(PATRONI)
    machine.shell("systemctl start proconsul %s; proconsul kv put %s held" % (patroni, patroni))
    machine.shell("systemctl start shutdown.target")
    assert (
        show(machine, "ActiveState") == "inactive"
        and machine.path("/run/released-" + patroni).exists()
    )


def test_every_unit_of_patroni_restarts_after_a_crash(machine):
    for unit in "patroni", "patroni@billing":
        assert machine.shell("systemctl show --value -p Restart " + unit).stdout == "on-failure\n"


@pytest.mark.parametrize("setting", ["", "KillMode=control-group"], ids=["installed", "default"])
def test_a_restart_does_not_fail_a_running_script_check(machine, setting):
    """The server takes a while to leave, and would meanwhile report the script's death."""
    override(machine, "proconsul.service", "[Service]\n%s\n" % setting)
    script = "cd /var/lib/proconsul; trap '>signalled; exit 2' TERM; >runs; sleep 600 & wait"
    configure(
        machine,
        "enable_local_script_checks = true\nleave_on_terminate = true\n"
        'check { name = "c", args = ["sh", "-c", "%s"], status = "passing", '
        'interval = "1s", timeout = "10m" }\n' % script,
    )
    machine.shell("systemctl start proconsul")
    wait_for("the script", machine.path("/var/lib/proconsul/runs").exists)
    machine.shell("systemctl restart proconsul")
    assert "Check is now critical" not in machine.unit_log()
    assert setting or not machine.path("/var/lib/proconsul/signalled").exists()


def test_a_reload_fails_whenever_the_agent_rejects_the_configuration(machine):
    # The unit has no token, and must not need one.
    acl = (
        'acl { enabled = true, default_policy = "deny", '
        'tokens { initial_management = "secret" } }\n'
    )
    configure(machine, acl)
    machine.shell("systemctl start proconsul")
    script = "proconsul acl token read -self -token secret"
    wait_for("the management token", lambda: machine.shell(script, check=False).returncode == 0)
    pid = show(machine, "MainPID")
    for text, reason in (
        ("no_such_key = 1\n", "no_such_key"),
        ('check { name = "c", args = ["true"], interval = "1s" }\n', "Scripts are disabled"),
        # `validate` accepts this one.
        ('cert_file = "/missing.pem"\nkey_file = "/missing.pem"\n', "missing.pem"),
    ):
        configure(machine, acl + text)
        assert machine.shell("systemctl reload proconsul", check=False).returncode != 0
        assert reason in machine.unit_log()
        result = machine.shell("proconsul reload -token secret", check=False)
        assert result.returncode == 1 and "500" in result.stdout and reason in result.stdout
    configure(machine, acl + 'service { name = "added" }\n')
    machine.shell("systemctl reload proconsul")
    services = machine.shell("curl -s -H 'X-Consul-Token: secret' 127.0.0.1:8500/v1/agent/services")
    assert "added" in services.stdout
    assert show(machine, "MainPID") == pid
    script = "setpriv --reuid nobody proconsul reload -socket /run/proconsul/reload.sock"
    assert machine.shell(script, check=False).returncode == 1


@pytest.mark.parametrize(
    "script, failure",
    [
        ("systemctl kill -s ABRT proconsul", "by itself: (killed|dumped) ABRT"),
        ("systemctl kill proconsul", "by itself: exited 1"),
        ("systemctl stop proconsul", "after SIGTERM: killed"),
    ],
    ids=["crash", "exit", "stop"],
)
def test_the_harness_notices_an_end_that_the_unit_hides(machine, script, failure, monkeypatch):
    monkeypatch.setattr(systemd, "FAILURES", failures := [])
    override(machine, "proconsul.service", "[Service]\nKillSignal=SIGKILL\n")
    machine.shell("systemctl start proconsul; " + script)
    wait_for("the end", lambda: "---- ended" in machine.unit_log())
    machine.power_off()
    assert len(failures) == 1 and re.search(failure, failures[0])


def test_unused_sockets_reject_clients_until_they_are_configured_again(machine):
    configure(machine, 'client_addr = "127.0.0.2"\n')
    override(machine, "proconsul.socket", "[Socket]\nListenStream=/run/unused.sock\n")
    machine.shell(
        "systemctl start proconsul.socket proconsul.service; "
        "proconsul members -http-addr 127.0.0.2:8500"
    )
    assert "proconsul.socket listens on 127.0.0.1 port 8500" in machine.unit_log()
    for target in ("127.0.0.1:8500", "127.0.0.1:8600", "--unix-socket /run/unused.sock localhost"):
        # closed or reset; a timeout is 28
        assert machine.shell("curl -m 30 " + target, check=False).returncode in (52, 55, 56)
    dig = "dig +tries=1 +time=30 -p 8600 @127.0.0.1 consul.service.consul"
    assert "connection refused" in machine.shell(dig, check=False).stdout
    configure(machine)
    machine.shell("systemctl restart proconsul.service; proconsul members; " + dig)


@pytest.mark.parametrize(
    "config, listen, held",
    [
        ('client_addr = "0.0.0.0"\n', "", "127.0.0.1 port 8"),
        ('client_addr = "::"\n', "", "127.0.0.1 port 8"),
        ("", "ListenStream=\nListenStream=0.0.0.0:8500\n", "0.0.0.0 port 8500"),
        ("", "ListenStream=\nListenStream=8500\n", "port 8500"),
        ("", "ListenStream=\nListenDatagram=0.0.0.0:8600\n", "0.0.0.0 port 8600 (UDP)"),
        ("", "ListenStream=127.0.0.1:8300\n", "port 8300"),
        ("", "ListenStream=127.0.0.1:8301\n", "port 8301"),
        ("", "ListenFIFO=/run/fifo\n", "cannot use"),
    ],
    ids=["wider", "wider IPv6", "narrower", "port alone", "UDP", "RPC", "gossip", "FIFO"],
)
def test_a_socket_that_blocks_a_configured_address_stops_the_agent(machine, config, listen, held):
    configure(machine, config)
    override(machine, "proconsul.socket", "[Socket]\n" + listen)
    with machine.systemd.agent_may_exit(78):
        script = "systemctl start proconsul.socket; systemctl start proconsul.service"
        assert machine.shell(script, check=False).returncode != 0
        lines = machine.unit_log().splitlines()
        assert any("socket unit proconsul.socket" in line and held in line for line in lines)
        state = [show(machine, name) for name in ("ActiveState", "ExecMainStatus", "NRestarts")]
        assert state == ["failed", "78", "0"]
        assert re.match("Error starting agent: .*socket unit", show(machine, "StatusText"))
        # A client triggers another attempt, which must not leave it waiting.
        assert machine.shell("curl -m 30 127.0.0.1:8500", check=False).returncode in (7, 52, 55, 56)
        wait_for("the unit to fail again", lambda: show(machine, "ActiveState") == "failed")
        assert show(machine, "NRestarts") == "0"


def test_the_documented_socket_override_serves_all_addresses(machine):
    configure(machine, 'client_addr = "0.0.0.0"\n')
    override(machine, "proconsul.socket", BLOCKS["socket-override"])
    machine.shell(
        "systemctl start proconsul.socket; proconsul members -http-addr 127.0.0.5:8500; "
        "dig -p 8600 @127.0.0.5 consul.service.consul"
    )
    assert "socket unit" not in machine.unit_log()


ORDINARY_CHECKS = {
    "processes": "pgrep -x systemd",
    "network": "curl -sf 127.0.0.1:8500/v1/status/leader",
    "socket": "test -S /run/systemd/private",
    "disk": "df /var/lib && cat /proc/loadavg /proc/meminfo",
    "temporary": "mktemp",
    "python": "/usr/bin/python3 -c 'import ssl'",
}
# Name of an override block in the guide -> a check that passes only with that override.
RESTRICTED_CHECKS = {
    "allow-tmp": "test -e /tmp/.s.PGSQL.6432",
    "allow-home": "cat /home/readable",
    "allow-write": "touch /srv/checks/state",
    "allow-jit": "/usr/bin/python3 -c 'import mmap; mmap.mmap(-1, 4096, prot=7)'",
    "allow-devices": "test -c /dev/disk0",
    "allow-ping": (
        "/usr/bin/python3 -c 'import socket; socket.socket(socket.AF_INET, socket.SOCK_RAW, 1)'"
    ),
    # Like sudo, this is a set-user-ID program that switches to another user.
    "allow-sudo": "/usr/local/bin/as-root --reuid nobody --regid nogroup --clear-groups true",
}


def passing_checks(machine):
    """Restarts the agent, and returns the checks that pass once all have run."""
    machine.shell("systemctl stop proconsul; rm -rf /var/lib/proconsul; systemctl start proconsul")

    def results():
        checks = json.loads(machine.shell("curl -sf 127.0.0.1:8500/v1/agent/checks").stdout)
        return checks if all("done" in check["Output"] for check in checks.values()) else None

    return {
        name
        for name, check in wait_for("all checks to run", results, 60).items()
        if check["Status"] == "passing"
    }


def test_script_checks_work_as_installed_or_with_the_documented_override(machine):
    machine.shell(
        """touch /tmp/.s.PGSQL.6432 /home/readable; install -d -o consul /srv/checks
                   mknod /dev/disk0 c 1 3
                   install -m 4755 /usr/bin/setpriv /usr/local/bin/as-root"""
    )

    def define(checks):
        definitions = [
            {"name": name, "args": ["sh", "-c", "echo done; " + script], "interval": "1s"}
            for name, script in checks.items()
        ]
        config = {"enable_local_script_checks": True, "checks": definitions}
        machine.path("/etc/proconsul.d/checks.json").write_text(json.dumps(config))

    define({**ORDINARY_CHECKS, **RESTRICTED_CHECKS})
    assert passing_checks(machine) == set(ORDINARY_CHECKS)
    assert set(RESTRICTED_CHECKS) == {name for name in BLOCKS if name.startswith("allow-")}
    for name, script in RESTRICTED_CHECKS.items():
        define({name: script})
        override(machine, "proconsul.service", BLOCKS[name])
        assert passing_checks(machine) == {name}


@pytest.mark.deep
@pytest.mark.parametrize("signal, end", [("KILL", "killed KILL"), ("STOP", "ABRT")])
def test_an_agent_that_crashes_or_hangs_is_restarted(machine, signal, end, monkeypatch):
    monkeypatch.setattr(systemd, "FAILURES", failures := [])
    machine.shell(BLOCKS["start"])
    machine.shell("systemctl kill -s %s proconsul.service" % signal)
    wait_for("the restart", lambda: show(machine, "NRestarts") == "1", 180)
    wait_for("a write", lambda: machine.shell("proconsul kv put a b", check=False).returncode == 0)
    machine.power_off()
    assert len(failures) == 1 and end in failures[0]


@pytest.mark.deep
def test_the_next_client_starts_a_stopped_agent(machine):
    machine.shell(BLOCKS["start"] + "systemctl stop proconsul.service")
    assert show(machine, "ActiveState") == "inactive"
    machine.shell("proconsul members")


@pytest.mark.deep
def test_the_documented_settings_give_a_group_the_unix_socket(machine):
    page = blocks("reference/configuration.md")
    override(machine, "proconsul.service", page["socket-override"])
    configure(machine, page["socket.hcl"])
    machine.shell("systemctl start proconsul")
    command = " proconsul members -http-addr unix:///run/consul/http.sock"
    machine.shell("setpriv --reuid postgres --regid postgres --clear-groups" + command)
    denied = machine.shell(
        "setpriv --reuid nobody --regid nogroup --clear-groups" + command, check=False
    )
    assert "permission denied" in denied.stdout.lower()


def test_the_fence_is_kept_running_and_never_holds_patroni_up(machine):
    def fence(name):
        return machine.shell("systemctl show --value -p %s %s" % (name, FENCE)).stdout.strip()

    def wait_restart():
        pid = fence("MainPID")
        wait_for("another process", lambda: fence("MainPID") not in ("0", pid), 30, interval=0.2)
        wait_for("its start", lambda: fence("ActiveState") == "active", 30, interval=0.2)

    unit = machine.path("/etc/systemd/system/patroni@shop.service")
    machine.shell("mkdir -p /etc/systemd/system /etc/patroni")
    unit.write_text("[Service]\nExecStart=sleep infinity\n")
    machine.shell(
        f"""systemctl daemon-reload
        proconsul site create -dir /tmp/site -server db=10.0.0.1 -database db -scope shop
        echo 'invalid' >/etc/patroni/fence-shop.conf
        timeout 30 systemctl start {FENCE} patroni@shop || true
        systemctl is-active patroni@shop"""
    )
    assert "patroni@shop.service" in fence("Before") and "patroni.service" in fence("Before")
    wait_for("further attempts", lambda: int(fence("NRestarts")) > 5, 30, interval=0.2)
    machine.shell("install -o postgres -m 0600 /tmp/site/hosts/db/fence-shop.conf /etc/patroni/")
    wait_for("the fence", lambda: fence("ActiveState") == "active", 30, interval=0.2)
    pid = fence("MainPID")
    machine.shell("systemctl reload %s; kill -STOP %s" % (FENCE, pid))
    assert fence("MainPID") == pid
    wait_restart()
    machine.shell("systemctl stop %s; systemctl is-active patroni@shop" % FENCE)
    assert fence("Result") == "success" and machine.path("/run/proconsul-fence-shop").is_dir()
