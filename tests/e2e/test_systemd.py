"""Tests the installed units under a real systemd."""
import json

import pytest

import booted
from cluster import blocks, wait_for

BLOCKS = blocks("how-to/systemd.md")
CONFIG = (
    'data_dir = "/var/lib/proconsul"\nserver = true\nbootstrap_expect = 1\n'
    'bind_addr = "127.0.0.1"\n'
)

# Stands in for Patroni, which takes a moment to stop PostgreSQL before it releases its lock.
PATRONI = (
    "[Service]\nExecStart=sleep infinity\n"
    "ExecStop=sh -c 'sleep 0.5; proconsul kv delete %N && touch /run/released-%N'\n"
)


class Machine(booted.Machine):
    def show(self, name):
        return self.run("systemctl show --value -p %s proconsul.service" % name).stdout.strip()

    def configure(self, more=""):
        self.path("/etc/proconsul.d/proconsul.hcl").write_text(CONFIG + more)

    def override(self, unit, text):
        self.run("mkdir -p /etc/systemd/system/%s.d" % unit)
        self.path("/etc/systemd/system/%s.d/override.conf" % unit).write_text(text)
        self.run("systemctl daemon-reload")

    def log(self):
        path = self.path("/run/units.log")
        return path.read_text() if path.exists() else ""


@pytest.fixture(name="files", scope="module")
def install(tmp_path_factory):
    files = tmp_path_factory.mktemp("files")
    booted.install_proconsul(files)
    units = booted.install_units(files, "/run/units.log")
    for name in ("patroni.service", "patroni@.service"):
        (units / name).write_text(PATRONI)
    (files / "etc/proconsul.d").mkdir(parents=True)
    return files


@pytest.fixture(name="machine")
def boot(files, tmp_path):
    machine = Machine(files, tmp_path)
    try:
        machine.configure()
        yield machine
    finally:
        print(machine.log())
        machine.power_off()


def test_the_commands_in_the_guide_work(machine):
    for name in ("validate", "start", "check", "reload"):
        machine.run(BLOCKS[name])
    assert "Serving http on the service manager's socket" in machine.log()
    assert "cannot keep the store's lock file in memory" not in machine.log()
    machine.run(BLOCKS["stop"])
    assert machine.show("Result") == "success"


@pytest.mark.parametrize("patroni", ["patroni", "patroni@main"])
def test_patroni_stops_before_the_agent_at_shutdown(machine, patroni):
    machine.run("systemctl start proconsul %s; proconsul kv put %s held" % (patroni, patroni))
    machine.run("systemctl start shutdown.target")
    assert (
        machine.show("ActiveState") == "inactive"
        and machine.path("/run/released-" + patroni).exists()
    )


def test_a_reload_fails_whenever_the_agent_rejects_the_configuration(machine):
    # The unit has no token, and must not need one.
    acl = (
        'acl { enabled = true, default_policy = "deny", '
        'tokens { initial_management = "secret" } }\n'
    )
    machine.configure(acl)
    machine.run("systemctl start proconsul")
    wait_for(
        "the management token",
        lambda: machine.run("proconsul acl token read -self -token secret", check=False).returncode
        == 0,
        60,
    )
    pid = machine.show("MainPID")
    for text, reason in (
        ("no_such_key = 1\n", "no_such_key"),
        ('check { name = "c", args = ["true"], interval = "1s" }\n', "Scripts are disabled"),
        # `validate` accepts these two.
        ('cert_file = "/missing.pem"\nkey_file = "/missing.pem"\n', "missing.pem"),
        ('check { name = "c", ttl = "1s", service_id = "nowhere" }\n', "nowhere"),
    ):
        machine.configure(acl + text)
        assert machine.run("systemctl reload proconsul", check=False).returncode != 0
        assert reason in machine.log()
        result = machine.run("proconsul reload -token secret", check=False)
        assert result.returncode == 1 and "500" in result.stdout and reason in result.stdout
    machine.configure(acl + 'service { name = "added" }\n')
    machine.run("systemctl reload proconsul")
    assert (
        "added"
        in machine.run(
            "curl -s -H 'X-Consul-Token: secret' 127.0.0.1:8500/v1/agent/services"
        ).stdout
    )
    assert machine.show("MainPID") == pid
    assert (
        machine.run(
            "setpriv --reuid nobody proconsul reload -socket /run/proconsul/reload.sock",
            check=False,
        ).returncode
        == 1
    )


def test_unused_sockets_reject_clients_until_they_are_configured_again(machine):
    machine.configure('client_addr = "127.0.0.2"\n')
    machine.override("proconsul.socket", "[Socket]\nListenStream=/run/unused.sock\n")
    machine.run(
        "systemctl start proconsul.socket proconsul.service; "
        "proconsul members -http-addr 127.0.0.2:8500"
    )
    assert "proconsul.socket listens on 127.0.0.1 port 8500" in machine.log()
    for target in ("127.0.0.1:8500", "127.0.0.1:8600", "--unix-socket /run/unused.sock localhost"):
        # closed or reset; a timeout is 28
        assert machine.run("curl -m 30 " + target, check=False).returncode in (52, 55, 56)
    dig = "dig +tries=1 +time=30 -p 8600 @127.0.0.1 consul.service.consul"
    assert "connection refused" in machine.run(dig, check=False).stdout
    machine.configure()
    machine.run("systemctl restart proconsul.service; proconsul members; " + dig)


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
    machine.configure(config)
    machine.override("proconsul.socket", "[Socket]\n" + listen)
    assert (
        machine.run(
            "systemctl start proconsul.socket; systemctl start proconsul.service", check=False
        ).returncode
        != 0
    )
    assert any(
        "socket unit proconsul.socket" in line and held in line
        for line in machine.log().splitlines()
    )
    assert (
        machine.show("ActiveState"),
        machine.show("ExecMainStatus"),
        machine.show("NRestarts"),
    ) == ("failed", "78", "0")
    # A client triggers another attempt, which must not leave it waiting.
    assert machine.run("curl -m 30 127.0.0.1:8500", check=False).returncode in (7, 52, 55, 56)
    wait_for("the unit to fail again", lambda: machine.show("ActiveState") == "failed", 60)
    assert machine.show("NRestarts") == "0"


def test_the_documented_socket_override_serves_all_addresses(machine):
    machine.configure('client_addr = "0.0.0.0"\n')
    machine.override("proconsul.socket", BLOCKS["socket-override"])
    machine.run(
        "systemctl start proconsul.socket; proconsul members -http-addr 127.0.0.5:8500; "
        "dig -p 8600 @127.0.0.5 consul.service.consul"
    )
    assert "socket unit" not in machine.log()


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
    machine.run("systemctl stop proconsul; rm -rf /var/lib/proconsul; systemctl start proconsul")

    def results():
        checks = json.loads(machine.run("curl -sf 127.0.0.1:8500/v1/agent/checks").stdout)
        return checks if all("done" in check["Output"] for check in checks.values()) else None

    return {
        name
        for name, check in wait_for("all checks to run", results, 60).items()
        if check["Status"] == "passing"
    }


def test_script_checks_work_as_installed_or_with_the_documented_override(machine):
    machine.run(
        """touch /tmp/.s.PGSQL.6432 /home/readable; install -d -o consul /srv/checks
                   mknod /dev/disk0 c 1 3
                   install -m 4755 /usr/bin/setpriv /usr/local/bin/as-root"""
    )

    def define(checks):
        machine.path("/etc/proconsul.d/checks.json").write_text(
            json.dumps(
                {
                    "enable_local_script_checks": True,
                    "checks": [
                        {
                            "name": name,
                            "args": ["sh", "-c", "echo done; " + script],
                            "interval": "1s",
                        }
                        for name, script in checks.items()
                    ],
                }
            )
        )

    define({**ORDINARY_CHECKS, **RESTRICTED_CHECKS})
    assert passing_checks(machine) == set(ORDINARY_CHECKS)
    assert set(RESTRICTED_CHECKS) == {name for name in BLOCKS if name.startswith("allow-")}
    for name, script in RESTRICTED_CHECKS.items():
        define({name: script})
        machine.override("proconsul.service", BLOCKS[name])
        assert passing_checks(machine) == {name}
