"""Tests operator-facing features: configuration errors, logging, watches, statsd, the watchdog and
progress output."""
import contextlib
import http.server
import json
import os
import pathlib
import pty
import queue
import random
import re
import shutil
import signal
import socket
import subprocess
import tarfile
import threading

import pytest

from harness import BINARY, Process, Site, run_program, wait_for
from harness.topics import releases
from harness.topics.doctor import findings, finds
from harness.topics.wire import Caller

# Typical configuration files for these Consul releases, in the style that packages and deployment
# tools write them.
RELEASES = {
    "1.8": (
        '"server" = true\nui = true\nbootstrap_expect=3\nraft_protocol = 3\nenable_syslog = true\n'
        '"acl" = {\n"enabled" = true\n"tokens" = { "master" = "t" }\n}\naddresses = {\n'
        '  http = "0.0.0.0"\n  grpc = "0.0.0.0"\n}\nretry_join = [\n  "a.example",\n]\n'
        "disable_update_check = true\n"
    ),
    "1.14": (
        'ui_config{\n  enabled = true\n}\nbind_addr = "[::]" # all\nadvertise_addr = "127.0.0.1"\n'
        'retry_join = ["[::1]:8301"]\nports { grpc = 8502, grpc_tls = -1 }\n'
        'license_path = "/none"\nconnect { enabled = false }\npeering { enabled = false }\n'
        'log_rotate_duration = "24h"\n'
    ),
    "1.22": (
        'server = true\nraft_logstore { backend = "wal" }\n'
        'limits { request_limits { mode = "permissive" } }\n'
        'tls { defaults { tls_min_version = "TLSv1_3" } }\nacl { tokens { dns = "t" } }\n'
        'services { name = "a" }\nservices { name = "b" }\n'
        'watches = [{ type = "nodes", args = ["true"] }]\n'
    ),
}


def run(*arguments):
    return run_program([BINARY, *arguments], stderr=subprocess.STDOUT)


@pytest.fixture(name="directory")
def config_directory(tmp_path):
    (tmp_path / "0.hcl").write_text('data_dir = "%s/data"\nbind_addr = "127.0.0.1"\n' % tmp_path)
    return tmp_path


@pytest.fixture(name="server", scope="module")
def one_server():
    with Site(
        1,
        {
            "ui": True,
            "raft_protocol": 3,
            "disable_anonymous_signature": True,
            "check": {"name": "never", "tcp": "127.0.0.1:1", "interval": "1s"},
        },
    ) as cluster:
        yield cluster.servers[0]


@pytest.mark.parametrize("release", RELEASES)
def test_hcl_of_consuls_releases_is_valid(directory, release):
    (directory / "consul.hcl").write_text(RELEASES[release])
    done = run("validate", directory)
    assert done.returncode == 0 and done.stdout.count("no effect") <= 1, done.stdout


@pytest.mark.parametrize("server", ["true", "false"])
@pytest.mark.parametrize("line", ["leave_on_terminate = true", "skip_leave_on_interrupt = false"])
def test_validate_says_that_a_server_never_leaves_on_sigint(directory, server, line):
    (directory / "only").mkdir()
    (directory / "only/agent.hcl").write_text(
        'data_dir = "%s"\nbind_addr = "127.0.0.1"\nserver = %s\n%s' % (directory, server, line)
    )
    done = run("validate", directory / "only")
    assert done.returncode == 0
    ignored = server == "true" and "interrupt" in line
    assert ("Warning: %s has no effect on a server" % line in done.stdout) == ignored


def test_validate_prints_the_warnings_of_an_agent(directory):
    (directory / "acl.conf").write_text("acl { enabled = true }")
    (directory / "more.hcl").write_text('discovery_max_stale = "1h"')
    done = run("validate", directory)
    assert done.returncode == 0
    assert re.search(r"^Warning: skipping files.*acl\.conf$", done.stdout, re.M)
    assert re.search(r"^Warning: .*without effect.*discovery_max_stale$", done.stdout, re.M)
    assert run("validate", "-quiet", directory).stdout == ""


def test_validate_warns_about_harmless_repeats_and_refuses_a_loss_of_acls(directory):
    (directory / "a.hcl").write_text('service { name = "a" }\nui = true\nui = false\n')
    (directory / "b.json").write_text('{"services": [{"name": "a"}]}')
    done = run("validate", directory)
    assert done.returncode == 0
    assert re.search(r"^Warning: .*a\.hcl:3:1: ui is set twice", done.stdout, re.M)
    assert re.search(r'^Warning: .*b\.json.*"a" is also defined at .*a\.hcl', done.stdout, re.M)
    (directory / "acl.hcl").write_text('acl = { enabled = true }\nacl = { token_ttl = "1s" }\n')
    done = run("validate", directory)
    assert done.returncode == 1 and "acl.hcl:2:1: acl is set twice" in done.stdout


def test_services_register_reports_what_it_skips_or_joins(server, tmp_path):
    (tmp_path / "a.hcl.txt").write_text('service { name = "skipped" }')
    (tmp_path / "b.hcl").write_text(
        '\ufeffservices = { name = "joined ", tags = ["a"], tags = ["b"] }\r\n'
    )
    done = server.cli("services", "register", tmp_path)
    assert done.returncode == 0
    assert re.search(r"^Warning: skipping files.*a\.hcl\.txt$", done.stderr, re.M)
    assert "tags is set twice" in done.stderr
    assert server.get_json("/v1/agent/services")["joined"]["Tags"] == ["a", "b"]
    assert server.cli("services", "deregister", tmp_path).returncode == 0


def test_an_agent_runs_a_file_with_windows_line_ends_and_repeated_lists(tmp_path):
    """The shell would not recognize `then` before a carriage return."""
    text = """
    enable_local_script_checks = true
    service {
      name   = "pooler"
      check  = { ttl = "1m" }
      checks = { interval = "1s", args = ["/bin/sh", "-c", <<END
    if test -d /; then
      echo mounted
    fi
    END
      ] }
      checks = { ttl = "1m", notes = "second" }
    }
    """
    (tmp_path / "a.hcl").write_bytes(text.replace("\n", "\r\n").encode())

    def prepare(agent):
        agent.arguments += ["-config-file", str(tmp_path / "a.hcl"), "-node", "a", "-node", "b"]

    with Site(1, prepare=prepare, settled=False) as site:
        server = site.servers[0]

        def check(number):
            return server.get_json("/v1/agent/checks")["service:pooler:%d" % number]

        wait_for("the script's result", lambda: check(1)["Status"] == "passing")
        assert [check(2)["Notes"], check(3)["Notes"]] == ["second", ""]
        assert "service.checks is set twice" in server.log()
        assert "flags: node_name is set twice" in server.log()


@pytest.mark.parametrize("count", [1, 3])
def test_a_site_is_founded_through_a_list_that_was_split_at_its_commas(count):
    with Site(0) as site:
        servers = [site.add_server({"bootstrap_expect": count}) for _ in range(count)]
        listed = ", ".join(server.address for server in servers) if count > 1 else ""
        for server in servers:
            server.extra["retry_join"] = listed.split(",")
            server.start()
        wait_for("a leader", servers[0].leader)


@pytest.mark.parametrize("upgraded", [False, pytest.param(True, marks=pytest.mark.system)])
def test_a_node_name_loses_its_blank_only_on_a_new_node(upgraded):
    with Site(0, {"node_name": "db-1 ", "bootstrap_expect": 1}, namespaces=upgraded) as site:
        server = site.add_server()
        if upgraded:
            releases.unpack("blank-in-node-name", site.dir)
        for _ in range(3):
            server.start()
            wait_for("a leader", server.leader)
            name = server.get_json("/v1/agent/self")["Config"]["NodeName"]
            assert name == ("db-1 " if upgraded else "db-1")
            server.stop()
        assert ("keeps its blanks" in server.log()) == upgraded


@pytest.mark.parametrize(
    "setting, expected",
    [
        ("", "http 127.0.0.1 8500,dns 127.0.0.1 8600"),
        ('client_addr = "0.0.0.0"\nports { dns = -1 }', "http 0.0.0.0 8500"),
        (
            'addresses { http = "unix:///tmp/http ::1  127.0.0.2" }\nports { dns = 53 }',
            "http ::1 8500,http 127.0.0.2 8500,dns 127.0.0.1 53",
        ),
    ],
)
def test_validate_lists_the_addresses_for_the_socket_unit(directory, setting, expected):
    (directory / "more.hcl").write_text(setting + "\n")
    done = run("validate", "-quiet", "-addresses", directory)
    assert done.stdout.splitlines() == expected.split(",")


def test_doctor_reports_an_autopilot_that_cannot_promote(server):
    path = "/v1/operator/autopilot/configuration"
    server.call("PUT", path, {"LastContactThreshold": "0s", "MaxTrailingLogs": 0})
    advice = finds(server, "autopilot-too-strict", exactly=False)["autopilot-too-strict"]["Advice"]
    assert server.cli(*advice.split("`")[1].split()[1:]).returncode == 0
    wait_for("the repair", lambda: "autopilot-too-strict" not in findings(server), 60)


def test_a_partial_autopilot_update_through_consul_1_8_keeps_promotions(server):
    zeros = {"LastContactThreshold": 0, "MaxTrailingLogs": 0, "MinQuorum": 3}
    Caller(server)("Operator.AutopilotSetConfiguration", Config=zeros)
    stored = server.get_json("/v1/operator/autopilot/configuration")
    assert [stored[name] for name in zeros] == ["200ms", 250, 3]


@pytest.mark.parametrize("command", (["validate"], ["agent", "-config-dir"]))
@pytest.mark.parametrize(
    "files, locations",
    [
        (
            {
                "a.hcl": 'sever = true\nports {\n  dns = "x"\n}\n',
                "b.json": '{\n  "server": 3,\n  "nonsense": 1}',
                "c.json": '{\n "a" 1}',
                "d.hcl": "\na = ]",
            },
            ["a.hcl:1:1", "a.hcl:3:3", "b.json:2:3", "b.json:3:3", "c.json:2:", "d.hcl:2:5"],
        ),
        (
            {
                "a.hcl": (
                    'log_level = "loud"\nretry_interval = "soon"\nwatches = [{type = "key"}]\n'
                    'check { name = "c" }'
                )
            },
            ["a.hcl:%d:" % line for line in (1, 2, 3, 4)],
        ),
    ],
)
def test_all_problems_are_reported_at_once_with_their_locations(
    directory, command, files, locations
):
    for name, text in files.items():
        (directory / name).write_text(text)
    done = run(*command, directory)
    assert done.returncode == 1 and all(
        location in done.stdout for location in locations
    ), done.stdout


@pytest.mark.parametrize(
    "setting, named",
    [
        ('ca_file = "DIR/missing.pem"', "missing.pem"),
        ('cert_file = "DIR/0.hcl", key_file = "DIR/0.hcl"', "0.hcl"),
        ('tls { https { ca_path = "DIR/missing" } }', "missing"),
        ('tls_cipher_suites = "TLS_NONSENSE"', "TLS_NONSENSE"),
        ('data_dir = "DIR/0.hcl"', "data_dir"),
        ('log_file = "DIR/missing/a.log"', "log_file"),
        ('addresses { http = "127.0.0.1 unix://DIR/missing/s" }', "missing/"),
        (
            'addresses { http = "unix://DIR/s" }\nunix_sockets { user = "no-such-user" }',
            "no-such-user",
        ),
        ('server = true\npid_file = "DIR/missing/pid"', "missing/"),
    ],
)
def test_validate_rejects_the_files_that_a_start_would_reject(directory, setting, named):
    (directory / "a.hcl").write_text(setting.replace("DIR", str(directory)))
    done = run("validate", directory)
    assert done.returncode == 1 and named in done.stdout, done.stdout
    assert sorted(os.listdir(directory)) == ["0.hcl", "a.hcl"]


def test_validate_accepts_directories_that_a_start_creates(directory):
    (directory / "a.hcl").write_text(
        'server = true\npid_file = "%s/data/pid"\naddresses { http = "unix:///run/proconsul/s" }'
        % directory
    )
    assert run("validate", directory).returncode == 0


def test_validate_refuses_backups_inside_data_dir_however_the_paths_are_written(directory):
    """Links can dangle, because neither directory has to exist before the first start."""
    (directory / "real" / "deep").mkdir(parents=True)
    links = {"up": "real/deep", "in": "real/data/backups", "abs": directory / "real" / "data"}
    for name, target in links.items():
        (directory / name).symlink_to(target)
    starts = ["real/data", "real/data-backups", "up/../data", "up/data", "in", "abs", "real"]
    dice, outcomes = random.Random(1), set()
    for _ in range(60):
        data = "%s/%s" % (directory, dice.choice(["real/data", "abs/", "up/../data/."]))
        parts = [dice.choice(starts), *dice.choices(["..", ".", "", "b", "data"], k=2)]
        backups = os.path.join(directory, "/".join(parts))
        config = {"server": True, "data_dir": data, "backup": {"directory": backups}}
        (directory / "a.json").write_text(json.dumps(config))
        inside = (os.path.realpath(backups) + "/").startswith(os.path.realpath(data) + "/")
        done = run("validate", directory)
        assert (done.returncode, "inside data_dir" in done.stdout) == (inside, inside), config
        outcomes.add(inside)
    assert outcomes == {False, True}


def test_a_server_with_backups_inside_data_dir_still_starts_and_reloads():
    with Site(1) as site:
        server = site.servers[0]
        server.extra["backup"] = {"directory": os.path.join(server.data_dir, "backups")}
        assert server.reload()[0] == 200
        server.stop()
        server.start()
        site.wait_leader()


def test_only_a_postgresql_in_the_data_directory_counts_as_running(tmp_path):
    def stopped(name):
        done = run("operator", "patroni", "stopped", tmp_path / name)
        return done.returncode, done.stdout

    for name in ("shop", "billing"):
        (tmp_path / name).mkdir()
    (tmp_path / "link").symlink_to("billing")
    program = shutil.copy("/bin/sleep", tmp_path / "postgres")
    command, log = [program, "600"], tmp_path / "log"
    with Process("a backend", command, log, cwd=tmp_path / "billing") as backend:
        comm = pathlib.Path("/proc/%d/comm" % backend.pid)
        wait_for("its start", lambda: comm.read_text() == "postgres\n")
        for name in ("billing", "link"):
            status, output = stopped(name)
            assert status == 2 and "processes %d." % backend.pid in output
        assert stopped("shop")[0] == 0
    assert [stopped(name)[0] for name in ("billing", "missing", "postgres")] == [0, 1, 1]


@pytest.mark.parametrize(
    "hide, user",
    [
        ("mount -t tmpfs none /proc", "root"),
        ("mount -t proc -o hidepid=1 none /proc", "nobody"),
        ("mount -t proc -o hidepid=2 none /proc", "nobody"),
        ("true", "nobody"),  # It may not read the working directory of root's process.
    ],
)
def test_postgresql_does_not_count_as_stopped_if_processes_are_hidden(tmp_path, hide, user):
    program = shutil.copy("/bin/sleep", tmp_path / "postgres")
    script = f"""{program} 600 &
        until grep -qx postgres /proc/$!/comm; do sleep 0.1; done
        {hide}
        cd {os.path.dirname(BINARY)}
        setpriv --reuid={user} ./{os.path.basename(BINARY)} operator patroni stopped /"""
    done = run_program(["unshare", "-pf", "--mount-proc", "sh", "-ec", script], cwd="/")
    assert done.returncode == 1 and "cannot inspect all processes" in done.stderr, done.stderr


def test_a_start_that_fails_says_why_in_the_log_file(directory):
    assert (
        run(
            "agent",
            "-config-dir",
            directory,
            "-log-file",
            directory / "a.log",
            "-hcl",
            "nonsense = 1",
        ).returncode
        == 1
    )
    assert "nonsense" in (directory / "a.log").read_text()


def test_log_files_are_json_and_rotate(tmp_path):
    (tmp_path / "consul-other.log").write_text("")
    with Site(
        1,
        {
            "log_file": "%s/" % tmp_path,
            "log_json": True,
            "log_rotate_bytes": 500,
            "log_rotate_max_files": 4,
        },
    ) as cluster:
        server = cluster.servers[0]
        for number in range(30):
            server.request("PUT", "/v1/kv/%d?cas=x" % number)
        # The log can lag behind the responses, and SIGKILL would discard its remaining lines.
        wait_for(
            "the last request in a log file",
            lambda: any("/v1/kv/29" in file.read_text() for file in tmp_path.glob("consul*.log")),
        )
        server.kill()
        assert all(json.loads(line)["@level"] for line in server.log().splitlines()[1:])
    files = [*tmp_path.glob("consul-[0-9]*.log"), tmp_path / "consul.log"]
    assert len(files) == 5 and (tmp_path / "consul-other.log").exists()
    assert "/v1/kv/29" in [
        json.loads(line).get("url") for file in files for line in file.read_text().splitlines()
    ]


def test_the_log_follows_logrotate_and_its_signals_are_harmless(tmp_path):
    log = tmp_path / "a.log"
    with Site(1, {"log_file": str(log)}) as cluster:
        server = cluster.servers[0]
        for number in (signal.SIGUSR1, signal.SIGUSR2, signal.SIGHUP):
            log.rename(tmp_path / "a.log.1")
            if number == signal.SIGHUP:
                log.touch()  # logrotate's "create"
            server.process.send_signal(number)
            server.request("PUT", "/v1/kv/%s?cas=x" % number.name)
            wait_for("a new file", lambda: log.exists() and number.name in log.read_text(), 60)


def receive(listener, pattern):
    listener.settimeout(60)
    for _ in range(200):
        if re.search(pattern, listener.recv(65536).decode()):
            return
    raise AssertionError("nothing like " + pattern)


def with_devices(directory):
    """Returns a wrapper that makes `directory` an agent's /dev, so that a test can be /dev/log."""
    script = """touch $0/null; mount --bind /dev/null $0/null
        mkdir -p $0/shm; mount --rbind /dev/shm $0/shm
        mount --rbind $0 /dev; exec "$@" """
    return ["unshare", "--mount", "sh", "-ec", script, directory]


def test_syslog_and_the_watchdog_receive_messages(tmp_path):
    def manage(server):
        server.wrapper = with_devices(tmp_path)
        server.wrapper += ["env", "NOTIFY_SOCKET=%s/notify" % tmp_path, "WATCHDOG_USEC=1000000"]

    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as log, socket.socket(
        socket.AF_UNIX, socket.SOCK_DGRAM
    ) as notify:
        log.bind(str(tmp_path / "log"))
        notify.bind(str(tmp_path / "notify"))
        with Site(1, {"enable_syslog": True, "syslog_facility": "LOCAL3"}, prepare=manage):
            receive(log, r"^<157>consul\[\d+\]: .*\[INFO\]")
            for _ in range(3):
                receive(notify, "WATCHDOG=1")


def test_statsd_and_dogstatsd_receive_metrics(tmp_path):
    """The server has the usual addresses, and the client agent the other forms."""
    with contextlib.ExitStack() as stack:
        plain, dog, local = (
            stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for _ in range(3)
        )
        for one in (plain, dog, local):
            one.bind(("127.0.0.1", 0))
        unix = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        unix.bind(str(tmp_path / "s"))
        usual = {
            "statsd_address": "%s:%d" % plain.getsockname(),
            "dogstatsd_addr": "%s:%d" % dog.getsockname(),
            "dogstatsd_tags": ["env:test"],
        }
        other = {
            "statsd_address": ":%d" % local.getsockname()[1],
            "dogstatsd_addr": "unix://" + unix.getsockname(),
        }
        cluster = stack.enter_context(Site(1, {"telemetry": usual}))
        cluster.start_agent({"telemetry": other}).store("a", "b")
        receive(plain, r"consul\.fsm\.kvs\.set:[\d.]+\|ms")
        receive(dog, r"consul\.fsm\.kvs:.*\|#env:test,op:set")
        receive(local, r"consul\.api\.http\.PUT\.v1_kv_:[\d.]+\|ms")
        receive(unix, r"consul\.api\.http:.*\|#method:PUT,path:v1_kv_")


def test_failed_requests_are_logged_with_the_client_without_secrets_and_rate_limited(server):
    for _ in range(30):
        server.request("PUT", "/v1/kv/bad?cas=x&token=hush")
    server.request("GET", "/v1/acl/info/hush")
    server.request("POST", "/v1/operator/keyring", '{"Key": "hush"}')
    assert (
        10
        <= len(
            re.findall(
                r"\[ERROR\] agent.http: Request error: "
                r"method=PUT url=/v1/kv/bad from=127\.\S+ error=",
                server.log(),
            )
        )
        < 30
    )
    assert "hush" not in server.log()
    wait_for(
        "the log message about the failing check",
        lambda: "Check is now critical: check=never" in server.log(),
        60,
    )


def test_watches_run_their_handlers_until_a_reload_or_the_agents_death(tmp_path):
    posts, seen = queue.Queue(), tmp_path / "seen"

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            posts.put(
                (
                    self.path,
                    self.headers["X-Mine"],
                    json.loads(self.rfile.read(int(self.headers["Content-Length"]))),
                )
            )
            self.send_response(204)
            self.end_headers()

    def running(pids):
        return [
            line
            for line in subprocess.run(
                ["ps", "-o", "stat=", *pids], capture_output=True, check=False
            ).stdout.split()
            if b"Z" not in line
        ]

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as receiver, Site(
        1,
        {
            "watches": [
                {
                    "type": "key",
                    "key": "a/b",
                    "args": ["sh", "-c", "{ echo $CONSUL_INDEX; cat; } >%s" % seen],
                }
            ]
        },
    ) as cluster:
        server = cluster.servers[0]

        def children():
            return subprocess.run(
                ["pgrep", "-P", str(server.process.pid)], capture_output=True, check=True
            ).stdout.split()

        for value in ("1", "2"):
            server.store("a/b", value)
            entry = server.get_json("/v1/kv/a/b")[0]
            wait_for(
                "the script",
                lambda: re.match(
                    r"%d\n.*%s" % (entry["ModifyIndex"], entry["Value"]), seen.read_text()
                ),
                60,
            )
        former = children()
        threading.Thread(target=receiver.handle_request, daemon=True).start()
        cluster.extra["watches"] = [
            {
                "type": "keyprefix",
                "prefix": "a/",
                "handler_type": "http",
                "http_handler_config": {
                    "path": "http://%s:%d/hook?x" % receiver.server_address,
                    "header": {"X-Mine": ["yes"]},
                },
            }
        ]
        assert server.reload()[0] == 200
        path, header, body = posts.get(timeout=60)
        assert (path, header, body[0]["Key"]) == ("/hook?x", "yes", "a/b")
        wait_for("the former watch's end", lambda: not running(former), 60)
        latter = children()
        server.kill()
        wait_for("no orphan", lambda: not running(latter), 60)


@pytest.mark.parametrize(
    "command",
    ("members", "members -detailed", "catalog nodes", "operator raft list-peers", "session list"),
)
def test_tables_can_be_printed_as_json(server, command):
    server.request("PUT", "/v1/session/create")
    assert json.loads(server.cli(*command.split(), "-format=json").stdout)[0]["Node"] == server.name


def test_long_work_shows_progress_on_a_terminal_only(server):
    for command in (
        ["snapshot", "save", "s"],
        ["snapshot", "restore", "s"],
        ["kv", "import", '[{"key": "a", "value": ""}]'],
        ["operator", "log", "verify", "-data-dir", server.data_dir],
    ):
        assert server.cli(*command).stderr == ""
        ours, theirs = pty.openpty()
        server.cli(*command, preexec_fn=lambda: os.dup2(theirs, 2))
        os.close(theirs)
        assert re.search(rb"\d+ \w+.*\r", os.read(ours, 4096)), command
        os.close(ours)


def test_debug_collects_an_archive(server):
    done = server.cli("debug", "-duration=10s", "-interval=5s", "-output=d")
    assert done.returncode == 0, done.stderr
    with tarfile.open(os.path.join(server.site.dir, "d.tar.gz")) as archive:
        assert json.load(archive.extractfile("d/agent.json"))["Config"]["NodeName"] == server.name
        assert {"cluster.json", "metrics.json", "consul.log"} <= set(
            map(os.path.basename, archive.getnames())
        )


@pytest.mark.deep
def test_a_syslog_daemon_that_hangs_stops_no_request(tmp_path):
    def manage(server):
        server.wrapper = with_devices(tmp_path)

    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as log:
        log.bind(str(tmp_path / "log"))
        with Site(1, {"enable_syslog": True}, prepare=manage) as site:
            server = site.servers[0]
            for number in range(700):  # Linux queues at most 512 datagrams by default.
                server.call("PUT", "/v1/agent/service/register", {"Name": "web-%d" % number})
            wait_for("the last line", lambda: "web-699" in server.log())


def test_a_running_handler_gets_sigterm_when_the_agent_stops(tmp_path):
    job = "cd $0; trap 'touch stopped; exit' TERM; touch started; while sleep 0.1; do :; done"
    watch = {"type": "nodes", "args": ["sh", "-c", job, str(tmp_path)]}
    with Site(1, {"watches": [watch]}) as site:
        wait_for("the handler", (tmp_path / "started").exists)
        site.servers[0].stop()
        wait_for("its end", (tmp_path / "stopped").exists)
