"""The container image: built by Podman on a debootstrap root. The tests of the entry point run it
in namespaces without a container engine, and the last one follows the guide's Compose site.

To save CPU time the program is compiled without optimization, which makes the image larger than a
release build does. IMAGE_BUILD_TYPE=Release builds the real image, and IMAGE_BASE_ROOT names
another Debian root to build on.
"""
import json
import os
import pathlib
import re
import signal
import time
import types

import pytest
import yaml

from harness import ROOT, Process, StallMeter, blocks, run_program, wait_for
from harness.host import send_signal
from harness.topics.packages import BARE
from harness.topics.podman import Podman

pytestmark = pytest.mark.deep

BASE_ROOT = os.environ.get("IMAGE_BASE_ROOT", BARE)
BUILD_TYPE = os.environ.get("IMAGE_BUILD_TYPE", "None")
BUILD_OPTIONS = " --build-arg BASE=localhost/base --build-arg BUILD_TYPE=" + BUILD_TYPE
GUIDE = blocks("how-to/container.md")
COMPOSE_DIR = "server/package/compose-site"
# The tests build the program without optimization. On Debian 12, curl takes almost 5 MiB.
ADDED_BYTES_MAX = 16 << 20
ADDRESS = "10.1.2.3"  # address of eth0 in the container

# Makes a debootstrap root resemble a published base image, which has no package lists or caches.
SLIM = """
rm -rf /var/lib/apt/lists/* /var/cache/apt/*.bin /var/cache/apt/archives/*.deb \\
    /var/lib/dpkg/*-old /var/cache/debconf/*-old
echo force-unsafe-io >/etc/dpkg/dpkg.cfg.d/unsafe-io
"""

# Imitates the setup that a container engine does before it runs the entry point as process 1. $0 is
# the root directory, and $1 holds the directories to bind-mount.
ENGINE = (
    """
ip link set lo up
ip link add eth0 type veth peer name eth1
ip address add %s/24 dev eth0
ip address add 10.9.9.9/24 dev eth1
ip link set eth0 up
ip link set eth1 up
mount --bind "$0" "$0"
mount -t proc proc "$0/proc"
mount --rbind /dev "$0/dev"
for name in data config; do
    [ ! -d "$1/$name" ] || mount --bind "$1/$name" "$0/consul/$name"
done
[ ! -e "$1/config/read-only" ] || mount -o remount,bind,ro "$0/consul/config"
shift
exec "$@"
"""
    % ADDRESS
)


def output(*command, **more):
    return run_program(command, timeout=1800, check=True, **more).stdout.strip()


def file_states(root):
    """Returns {path: (size, modification time)} for everything under `root` except directories."""
    return {
        line[2]: (int(line[0]), line[1])
        for line in (
            line.split(" ", 2)
            for line in output(
                "find", root, "!", "-type", "d", "-printf", r"%s %Ts %P\n"
            ).splitlines()
        )
    }


@pytest.fixture(name="podman", scope="module")
def start_podman(tmp_path_factory):
    """The store has the image `base`, which is also unpacked in Podman's directory."""
    with Podman(tmp_path_factory.mktemp("podman")) as podman:
        base = podman.directory / "base"
        output("cp", "-a", BASE_ROOT, base)
        output("chroot", base, "sh", "-ec", SLIM)
        path = "ENV=PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
        podman.run("tar -C %s -c . | podman import --change %s - base" % (base, path))
        yield podman


def build(podman, options):
    """Runs the documented build command, but with Podman and the local base image."""
    command = GUIDE["build"].replace("docker build", "podman build" + BUILD_OPTIONS)
    print(podman.run(command.replace("-t proconsul", options), online=True))


@pytest.fixture(name="image", scope="module")
def build_image(podman):
    build(podman, "-t alone")
    root = str(podman.directory / "root")
    podman.run('cp -a "$(podman image mount alone)" %s; podman image unmount alone' % root)
    before = file_states(podman.directory / "base")
    return types.SimpleNamespace(
        root=root,
        config=json.loads(podman.run("podman image inspect alone"))[0]["Config"],
        # A layer holds every changed file in full.
        added={
            path: state[0] for path, state in file_states(root).items() if before.get(path) != state
        },
    )


class Container:
    """Like `docker run`: `arguments` replace the image's command, and `mounts` may hold the
    directories data and config."""

    def __init__(self, image, mounts, *arguments, env=None, entrypoint=None, user="0:0"):
        self.env = {**dict(one.split("=", 1) for one in image.config["Env"]), **(env or {})}
        command = ["unshare", "--net", "--pid", "--mount", "--kill-child", "sh", "-ec", ENGINE]
        command += [image.root, mounts, "chroot", "--userspec", user, image.root]
        command += [
            *(entrypoint or image.config["Entrypoint"]),
            *(arguments or image.config["Cmd"]),
        ]
        log_path = mounts / "container.log"
        log_path.unlink(missing_ok=True)
        self.process = Process("the container", command, log_path, env=self.env)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        # --kill-child does not survive a change of user.
        remaining = children(self.process.pid) if self.process.alive() else []
        self.process.kill()
        send_signal(remaining, signal.SIGKILL)

    def init(self):
        """Returns the host pid of the container's process 1."""
        return children(self.process.pid)[0]

    def log(self):
        return self.process.log()

    def ready(self):
        wait_for(
            "the agent", lambda: "Consul agent running!" in self.log() or not self.process.alive()
        )
        assert self.process.alive()

    def execute(self, *command):
        """Like `docker exec`."""
        options = ["--target", str(self.init()), "--net", "--pid", "--mount", "--root", "--wd"]
        return output("nsenter", *options, *command, env=self.env)

    def listening(self):
        return {
            line.split()[3]
            for line in output(
                "nsenter", "--target", str(self.init()), "--net", "ss", "-Hltn"
            ).splitlines()
        }

    def stop(self):
        """Like `docker stop`, which kills the container after ten seconds."""
        with StallMeter() as stalls:
            start = time.monotonic()
            os.kill(self.init(), signal.SIGTERM)
            self.process.wait_exit(1)  # Consul's agents also exit with 1.
            assert time.monotonic() - start < 10 + stalls.seconds


def children(pid):
    return [
        int(child)
        for path in pathlib.Path("/proc/%d/task" % pid).glob("*/children")
        for child in path.read_text().split()
    ]


def status(pid, field):
    return dict(
        line.split(":", 1)
        for line in pathlib.Path("/proc/%d/status" % pid).read_text().splitlines()
    )[field].split()


def test_the_image_adds_at_most_16_mib_to_its_base(image):
    print(
        "added: %.2f MiB" % (sum(image.added.values()) / 2**20),
        sorted(image.added.items(), key=lambda item: -item[1])[:12],
    )
    assert "usr/bin/proconsul" in image.added and any("libuv.so" in path for path in image.added)
    assert sum(image.added.values()) <= ADDED_BYTES_MAX
    assert "/consul/data" in image.config["Volumes"]
    assert {"8300/tcp", "8301/udp", "8500/tcp", "8600/udp"} <= set(image.config["ExposedPorts"])


@pytest.mark.parametrize("user", ["0:0", "consul:consul", "12345:0"])
def test_the_default_is_a_development_server_that_is_not_root(image, tmp_path, user):
    with Container(image, tmp_path, user=user) as container:
        container.ready()
        assert {"0.0.0.0:8500", "0.0.0.0:8600"} <= container.listening()
        assert "Success" in container.execute("/bin/consul", "kv", "put", "a", "b")
        for pid in (container.init(), *children(container.init())):
            assert set(status(pid, "Uid")) == {"12345" if user == "12345:0" else "100"}
            assert int(status(pid, "CapPrm")[0], 16) == 0
        container.stop()


def test_a_server_is_configured_by_variables_and_keeps_its_data(image, tmp_path):
    for name in ("data", "config"):
        (tmp_path / name).mkdir(0o700)  # Owned by root, like bind mounts that an engine creates.
    (tmp_path / "config" / "node.hcl").write_text('node_name = "from-file"\n')
    env = {
        "CONSUL_LOCAL_CONFIG": json.dumps(
            {"datacenter": "east", "node_meta": {"text": "a\\n  *"}, "ports": {"dns": 53}}
        ),
        "CONSUL_BIND_INTERFACE": "eth0",
        "CONSUL_CLIENT_INTERFACE": "eth1",
        "CONSUL_ALLOW_PRIVILEGED_PORTS": "",
        "CONSUL_HTTP_ADDR": "10.9.9.9:8500",
    }
    for command, expected in (("kv put a kept", "Success"), ("kv get a", "kept")):
        with Container(
            image, tmp_path, "agent", "-server", "-bootstrap-expect=1", env=env
        ) as container:
            container.ready()
            assert {ADDRESS + ":8300", "10.9.9.9:8500", "10.9.9.9:53"} <= container.listening()
            assert {"from-file", "east", ADDRESS + ":8301"} <= set(
                container.execute("consul", "members").split()
            )
            assert expected in container.execute("consul", *command.split())
            container.stop()
    assert json.loads((tmp_path / "config" / "local.json").read_text()) == json.loads(
        env["CONSUL_LOCAL_CONFIG"]
    )
    owner = (tmp_path / "data" / "node-id").stat()
    assert (owner.st_uid, owner.st_gid) == (100, 1000)


def test_read_only_configuration_another_user_and_options_that_override_variables(image, tmp_path):
    for name in ("data", "config"):
        (tmp_path / name).mkdir()
    (tmp_path / "config" / "read-only").touch()
    env = {
        "CONSUL_UID": "777",
        "CONSUL_GID": "778",
        "CONSUL_DATA_DIR": "/consul/data/sub",
        "CONSUL_CLIENT_INTERFACE": "eth1",
    }
    with Container(
        image, tmp_path, "agent", "-bind", ADDRESS, "-client", "127.0.0.1", env=env
    ) as container:
        container.ready()
        assert "127.0.0.1:8500" in container.listening()
        container.stop()
    owner = (tmp_path / "data" / "sub" / "node-id").stat()
    assert (owner.st_uid, owner.st_gid) == (777, 778)


@pytest.mark.parametrize(
    "arguments, env, exit_status, text",
    [
        (["version"], {}, 0, "Proconsul"),
        (["runbook", "agent-down"], {}, 0, "## Repair"),
        (["--version"], {}, 0, "Proconsul"),
        (["consul", "version"], {}, 0, "Proconsul"),
        (["kv", "get", "a"], {}, 1, "127.0.0.1:8500"),
        (["sh", "-c", "grep -m 1 BEGIN /usr/lib/ssl/cert.pem; exit 7"], {}, 7, "CERTIFICATE"),
        (["curl", "-s", "file:///etc/ssl/certs/ca-certificates.crt"], {}, 0, "CERTIFICATE"),
        (["agent", "-dev"], {"CONSUL_BIND_INTERFACE": "missing0"}, 1, "missing0"),
        (
            ["agent", "-dev"],
            {"CONSUL_BIND": "-bind=wrong-address", "CONSUL_BIND_INTERFACE": "eth0"},
            1,
            "wrong-address",
        ),
        (["agent", "-dev"], {"CONSUL_CLIENT": "-client=wrong-address"}, 1, "wrong-address"),
        (
            ["agent", "-dev"],
            {"CONSUL_CONFIG_DIR": "/tmp", "CONSUL_LOCAL_CONFIG": '{"wrong_key": 1}'},
            1,
            "/tmp/local.json",
        ),
        # Only root can read this file, so the error shows whether the command ran as root.
        (["validate", "-config-format=json", "/etc/shadow"], {}, 1, "ermission denied"),
        (
            ["validate", "-config-format=json", "/etc/shadow"],
            {"CONSUL_DISABLE_PERM_MGMT": ""},
            1,
            "failed to parse",
        ),
    ],
)
def test_arguments_name_a_command_or_a_program(image, tmp_path, arguments, env, exit_status, text):
    with Container(image, tmp_path, *arguments, env=env) as container:
        container.process.wait_exit(exit_status)
        assert text in container.log()


@pytest.mark.parametrize("entrypoint", [None, ["consul"]], ids=["entry point", "program alone"])
def test_process_1_reaps_orphans_and_forwards_signals(image, tmp_path, entrypoint):
    (tmp_path / "data").mkdir()
    # The script's child outlives the script. The script's exit status must still reach the check.
    check = {
        "name": "c",
        "args": ["sh", "-c", "sleep 0.1 & echo $! >>/consul/data/orphans; exit 1"],
        "interval": "1s",
    }
    (tmp_path / "data" / "check.json").write_text(
        json.dumps({"enable_local_script_checks": True, "check": check})
    )
    orphans = tmp_path / "data" / "orphans"
    with Container(
        image,
        tmp_path,
        "agent",
        "-dev",
        "-config-file=/consul/data/check.json",
        entrypoint=entrypoint,
    ) as container:
        container.ready()
        assert status(container.init(), "NSpid")[-1] == "1"
        wait_for(
            "two orphans", lambda: orphans.exists() and len(orphans.read_text().split()) >= 2, 60
        )
        for pid in orphans.read_text().split():
            wait_for(
                "the orphan to be reaped",
                lambda: not os.path.exists("/proc/%d/root/proc/%s" % (container.init(), pid)),
                20,
            )
        assert '"CheckID": "c"' in container.execute(
            "consul", "watch", "-type=checks", "-state=warning"
        )
        os.kill(container.init(), signal.SIGHUP)
        wait_for("the reload", lambda: "reload complete" in container.log(), 60)
        container.stop()
        assert "shutdown complete" in container.log()


class ComposeSite:
    """The guide's site. podman-compose exits with 0 even if Podman fails, so the tests look at the
    containers instead."""

    def __init__(self, podman):
        self.podman = podman

    def run(self, script):
        return self.podman.run("cd %s\n%s" % (COMPOSE_DIR, script))

    def container(self, service):
        return "compose-site_%s_1" % service

    def inspect(self, service, template):
        return self.run("podman inspect --format '%s' %s" % (template, self.container(service)))

    def address(self, service):
        return self.inspect(service, "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}")

    def is_ready(self, service):
        """Runs the check that systemd would run periodically."""
        command = "podman healthcheck run " + self.container(service)
        return self.podman.attempt(command).returncode == 0

    def writes(self):
        """Returns (row, address) for each write that the application has logged."""
        log = self.run("podman logs " + self.container("app"))
        return re.findall(r"(?m)^wrote row (\d+) on (\S+)$", log)

    def wait_write(self, service):
        """Waits until the application writes another row, on this member."""
        count, address = len(self.writes()), self.address(service)
        wait_for(
            "a write on " + service, lambda: address in dict(self.writes()[count:]).values(), 180
        )

    def wait_status(self, pattern):
        """Waits until the output of the guide's check matches, and returns the first group."""

        def match():
            time.sleep(2)  # Each start of podman-compose costs much CPU time.
            text = self.run(GUIDE["check"])
            if found := re.search(pattern, text, re.S):
                return found[1]
            raise ValueError(text)

        try:
            return wait_for(pattern, match, 240)
        except AssertionError:
            # The harness does not know the containers, so it cannot keep their logs.
            print(self.run("podman logs --names --tail 200 $(podman ps --all --quiet) 2>&1"))
            raise

    def wait_healthy(self):
        """Returns the primary of a cluster that has two replicas, one of them synchronous."""
        replicas = r"(?=(?:.*?replica, (?:running|streaming)){2})(?=.*synchronous)"
        return self.wait_status(r"shop \(ok\)%s.*Primary: (db\d)" % replicas)

    def rows(self):
        # podman-compose also prints the commands that it runs.
        password = re.search(r"(?m)^[0-9a-f-]{36}\b", self.run(GUIDE["password"]))[0]
        login = "host=master.shop.service.consul dbname=shop user=postgres password=" + password
        query = "psql '%s' -Atc 'SELECT id FROM visits'" % login
        return set(self.run("podman exec %s %s" % (self.container("app"), query)).split())


def test_the_compose_site_survives_a_failover_and_the_loss_of_its_quorum(podman):
    services = yaml.safe_load(pathlib.Path(ROOT, COMPOSE_DIR, "compose.yaml").read_text())
    # This version of podman-compose does not wait for a healthy service, but Docker would.
    assert not [one for one in services["services"].values() if "depends_on" in one]

    # The site has no route to a mirror, so `up` builds its images from these cached layers.
    build(podman, "--target site")
    site = ComposeSite(podman)
    print(site.run(GUIDE["up"].strip() + BUILD_OPTIONS))
    old = site.wait_healthy()
    site.wait_write(old)
    assert site.is_ready("server1")
    inside = "podman exec -u postgres %s " % site.container(old)
    assert site.run(inside + "stat -c %U:%a /etc/patroni/server-shop.key") == "postgres:600"
    query = "SELECT ssl FROM pg_stat_replication JOIN pg_stat_ssl USING (pid)"
    assert site.run(inside + "psql -Atc '%s'" % query).split() == ["t", "t"]

    record = inside + "proconsul kv get service/shop/fence"
    listed = r'"early":true,"listed":\["db\d","db\d"\]'
    wait_for("the fences", lambda: re.search(listed, podman.attempt(record).stdout), 60, interval=1)

    site.run(GUIDE["kill"].replace("db1", old))
    new = site.wait_status(r"Primary: (?!%s)(db\d)" % old)
    assert "ending the lock" in site.run("podman logs $(podman ps --quiet) 2>&1")
    site.wait_write(new)
    site.run(GUIDE["start"].replace("db1", old))
    assert site.wait_healthy() == new

    site.run("podman-compose stop " + old)
    assert site.inspect(old, "{{.State.ExitCode}}") == "0"
    site.run(GUIDE["start"].replace("db1", old))

    started = site.inspect("server3", "{{.State.StartedAt}}")
    site.run("podman-compose stop server1 server2")

    def is_unhealthy():
        site.is_ready("server3")
        return site.inspect("server3", "{{.State.Health.Status}}") == "unhealthy"

    wait_for("the check to fail", is_unhealthy, 180)
    site.run("podman-compose start server1")
    wait_for("a leader", lambda: site.is_ready("server3"), 180)
    assert site.inspect("server3", "{{.State.StartedAt}}") == started

    # New containers get other addresses, and no server has a leader when it starts.
    written = set(dict(site.writes()))
    site.run("podman-compose down -t 0")
    assert not site.run("podman ps --all --quiet")
    site.run(GUIDE["up"])
    site.wait_write(site.wait_healthy())
    assert written < site.rows()

    site.run("podman-compose down -t 0 -v")
    assert not site.run("podman volume ls --quiet")
