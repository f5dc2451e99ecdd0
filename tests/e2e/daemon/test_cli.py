"""Tests the commands and flags that Consul 1.8 lacks, such as snapshot file names, snapshot
inspection and JSON output (docs/reference/compatibility.md). Also tests interrupted commands."""
import base64
import contextlib
import gzip
import http.client
import http.server
import json
import os
import re
import signal
import socket
import subprocess
import threading

import pytest

from harness import BINARY, HTTP_PORT, Process, Site, run_program, wait_for
from harness.topics.manual import commands
from harness.topics.releases import NEW_LEVEL, OLD_LEVEL

pytestmark = pytest.mark.default

WRITTEN_BY = ("ProconsulVersion", "FeatureLevel")
KEYS = {
    "service/pg/leader": 100,
    "service/pg/members/a": 4000,
    "service/pg/members/b": 4000,
    "service/pg-x": 1,
    "service/other/leader": 1,
    "vault/core": 1,
    "top": 1,
    "": 0,
    "ä/b/": 5,
}


@pytest.fixture(scope="module", name="server")
def one_server():
    with Site(size=1) as cluster:
        server = cluster.wait_leader()
        for key, size in KEYS.items():
            if key:
                assert server.put(key.replace("ä", "%C3%A4"), b"x" * size)
        yield server


def run(server, directory, *arguments):
    environment = dict(os.environ, CONSUL_HTTP_ADDR="%s:%d" % (server.address, HTTP_PORT))
    return run_program([BINARY, *arguments], cwd=directory, env=environment)


@pytest.fixture(scope="module", name="directory")
def saved(server, tmp_path_factory):
    directory = tmp_path_factory.mktemp("snapshots")
    done = run(server, directory, "snapshot", "save", "s.snap")
    assert done.returncode == 0, done.stderr
    return directory


def inspect(server, directory, *flags):
    done = run(server, directory, "snapshot", "inspect", *flags, "s.snap")
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


@pytest.mark.parametrize(
    "listed, name",
    [
        ("version,dc,node,status", "b-1.21.4-dc1-server-1-leader.tgz"),
        ("status,node", "b-server-1-leader.tgz"),  # The parts have a fixed order.
        ("dc,nosuch", "b-dc1.tgz"),
        ("", "b.tgz"),
    ],
)
def test_append_filename_adds_details_to_the_snapshot_name(server, tmp_path, listed, name):
    done = run(server, tmp_path, "snapshot", "save", "-append-filename", listed, "b.tgz")
    assert done.returncode == 0, done.stderr
    assert os.listdir(tmp_path) == [name]


def test_only_the_last_path_component_has_an_extension(server, tmp_path):
    os.mkdir(tmp_path / "a.b")
    assert run(server, tmp_path, "snapshot", "save", "-append-filename=dc", "a.b/c").returncode == 0
    assert os.listdir(tmp_path / "a.b") == ["c-dc1"]


def test_an_unknown_append_filename_field_saves_nothing(server, tmp_path):
    done = run(
        server,
        tmp_path,
        "snapshot",
        "save",
        "-append-filename=dc",
        "-http-addr=127.0.0.1:1",
        "b.tgz",
    )
    assert done.returncode == 1 and done.stderr.startswith(
        "Error connecting to Consul agent and fetching datacenter/version: Get "
    )
    assert os.listdir(tmp_path) == []


def test_an_interrupted_save_leaves_no_file(tmp_path):
    """The command streams the snapshot to a file, so that it need not fit into memory. An interrupt
    must remove that file, and keep an earlier snapshot of the same name."""
    (tmp_path / "b.tgz").write_text("earlier")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = "127.0.0.1:%d" % listener.getsockname()[1]
        command = [BINARY, "snapshot", "save", "-http-addr", address, "b.tgz"]
        with Process("save", command, tmp_path.with_suffix(".log"), cwd=tmp_path) as process:
            peer, _ = listener.accept()
            peer.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 1000000\r\n\r\n" + bytes(1000))
            wait_for(
                "the first bytes",
                lambda: 1000 in [name.stat().st_size for name in tmp_path.iterdir()],
                60,
            )
            process.send_signal(signal.SIGINT)
            process.wait_exit(-signal.SIGINT)
            peer.close()
    assert os.listdir(tmp_path) == ["b.tgz"] and (tmp_path / "b.tgz").read_text() == "earlier"


def test_inspect_without_flags_prints_as_consul_1_8(server, directory):
    assert re.fullmatch(
        r"ID {11}\d+-\d+-\d+\nSize {9}\d+\nIndex {8}\d+\nTerm {9}\d+\n" r"Version {6}2\n\n",
        inspect(server, directory),
    )


def test_inspect_with_a_format_names_the_release(server, directory):
    release = run(server, directory, "version").stdout.split("Proconsul v")[1].strip()
    meta = json.loads(inspect(server, directory, "-format=json"))["Meta"]
    assert meta["ProconsulVersion"] == release and meta["FeatureLevel"] in (OLD_LEVEL, NEW_LEVEL)
    line = " Written by   Proconsul %s at feature level %d\n" % (release, meta["FeatureLevel"])
    assert line in inspect(server, directory, "-format=pretty")


def test_inspect_as_json_lists_types_and_totals(server, directory):
    shown = json.loads(inspect(server, directory, "-format=json"))
    assert list(shown) == ["Meta", "Stats", "StatsKV", "TotalSize", "TotalSizeKV"]
    assert list(shown["Meta"]) == ["ID", "Size", "Index", "Term", "Version", *WRITTEN_BY]
    assert shown["Meta"]["Version"] == 2
    sums = [one["Sum"] for one in shown["Stats"]]
    assert sums == sorted(sums, reverse=True)
    assert sum(sums) == shown["TotalSize"] < shown["Meta"]["Size"]
    counts = {one["Name"]: one["Count"] for one in shown["Stats"]}
    assert counts["KVS"] == len(KEYS) - 1
    assert counts["Register"] == 3  # the server's own node, service and check
    assert shown["StatsKV"] is None and shown["TotalSizeKV"] == 0


@pytest.mark.parametrize(
    "flags, expected",
    [
        (
            [],
            {
                "service/pg": 3,
                "service/pg-x": 1,
                "service/other": 1,
                "vault/core": 1,
                "top": 1,
                "ä/b": 1,
            },
        ),
        (["-kvdepth", "1"], {"service": 5, "vault": 1, "top": 1, "ä": 1}),
        (
            ["-kvdepth=3"],
            {
                "service/pg/members": 2,
                "service/pg/leader": 1,
                "service/pg-x": 1,
                "service/other/leader": 1,
                "vault/core": 1,
                "top": 1,
                "ä/b/": 1,
            },
        ),
        (["-kvdepth=0"], {"": 8}),
        (["-kvfilter", "service/pg"], {"service/pg": 3, "service/pg-x": 1}),
        (["-kvfilter=nosuch"], None),
    ],
)
def test_inspect_groups_keys_by_prefix(server, directory, flags, expected):
    shown = json.loads(inspect(server, directory, "-kvdetails", "-format=json", *flags))
    groups = shown["StatsKV"]
    if expected is None:
        assert groups is None
        return
    assert {one["Name"]: one["Count"] for one in groups} == expected
    order = [(-one["Sum"], one["Name"].encode()) for one in groups]
    assert order == sorted(order)
    assert sum(one["Sum"] for one in groups) == shown["TotalSizeKV"]


def test_tables_are_laid_out_as_in_consul(server, directory):
    text = inspect(server, directory, "-kvdetails", "-kvfilter=service/pg", "-kvdepth=3")
    shown = json.loads(
        inspect(
            server, directory, "-kvdetails", "-kvfilter=service/pg", "-kvdepth=3", "-format=json"
        )
    )
    head, types, keys = text.split("\n\n")
    assert head.split("\n")[1] == " Size         %d" % shown["Meta"]["Size"]
    assert types.split("\n")[0].split() == ["Type", "Count", "Size"]
    lines = keys.split("\n")
    rows = [
        re.fullmatch(r" (.{24})(.{11})(.{%d})" % (len(line) - 36), line).groups()
        for line in lines[:-1]
    ]
    assert [row[0].strip() for row in rows] == [
        "Key Name",
        "----",
        "service/pg/members",
        "service/pg/leader",
        "service/pg-x",
        "----",
        "Total",
    ]
    assert [row[1].strip() for row in rows] == ["Count", "----", "2", "1", "1", "----", ""]
    sizes = [row[2] for row in rows]
    assert len({len(size) for size in sizes}) == 1 and sizes[0].rstrip() == "Size"
    assert re.fullmatch(r"8(\.\d)?KB", sizes[2].rstrip())
    assert sizes[4].rstrip() == "%dB" % shown["StatsKV"][2]["Sum"]


@pytest.mark.parametrize(
    "flags, text",
    [
        (["-format=xml"], "Error outputting enhanced snapshot data: Unknown format: xml\n"),
        (["-kvdetails", "-kvdepth=-1"], 'invalid value "-1" for flag -kvdepth: parse error\n'),
        (["-kvdetails", "-kvdepth=2x"], 'invalid value "2x" for flag -kvdepth: parse error\n'),
    ],
)
def test_wrong_flags_are_named(server, directory, flags, text):
    done = run(server, directory, "snapshot", "inspect", *flags, "s.snap")
    assert (done.returncode, done.stdout, done.stderr) == (1, "", text)


def test_version_prints_json(server, directory):
    shown = json.loads(run(server, directory, "version", "-format=json").stdout)
    assert shown["Version"] == server.get_json("/v1/agent/self")["Config"]["Version"]
    assert shown["RPC"] == {"Default": 2, "Min": 2, "Max": 3}
    assert {"Revision", "Prerelease", "BuildDate"} < set(shown)
    done = run(server, directory, "version", "-format=xml")
    assert (done.returncode, done.stderr) == (1, "Unknown format: xml\n")
    assert run(server, directory, "version", "-nosuch").returncode == 1


@pytest.mark.parametrize(
    "command, listed",
    [
        ("snapshot save", "-append-filename"),
        ("snapshot inspect", "-kvdepth"),
        ("snapshot restore", "-http-addr"),
        ("operator raft list-peers", "-http-addr"),
        ("version", "-format"),
    ],
)
def test_help_lists_the_flags(server, directory, command, listed):
    done = run(server, directory, *command.split(), "-h")
    assert done.returncode == 0 and listed in done.stdout and done.stderr == ""


def test_help_takes_a_command(server, directory):
    done = run(server, directory, "help", "kv", "get")
    assert done.returncode == 0 and done.stdout == run(server, directory, "kv", "get", "-h").stdout
    assert 'Did you mean "get"?' in run(server, directory, "help", "kv", "gte").stderr
    usage = run(server, directory, "-h").stdout
    assert usage.index(" doctor ") < usage.index(" acl ")


def test_only_proconsuls_commands_take_options_after_arguments(server, directory):
    done = run(server, directory, "explain", "node", "-since", "1h", "x", "-format=json")
    assert done.returncode == 0 and '"Events"' in done.stdout
    assert run(server, directory, "kv", "put", "negative", "-1").returncode == 0


def test_leave_is_no_everyday_command():
    everyday, other = run_program([BINARY, "--help"]).stdout.split("Other commands")
    assert "  status " in everyday and "  leave " not in everyday and "  leave " in other


def test_every_command_and_group_has_help():
    names = {name.rsplit(" ", cut)[0] for name in commands() for cut in range(3)}
    assert {"acl", "acl policy", "tls ca", "kv get"} < set(names)
    for name in names:
        done = run_program([BINARY, *name.split(), "-h"])
        assert done.returncode == 0 and done.stdout.startswith("Usage: proconsul " + name), name


@pytest.mark.parametrize(
    "typed, last_line",
    [
        ("membres", 'Unknown command "membres". Did you mean "members"?'),
        ("kv gte a", 'Unknown command "gte". Did you mean "get"?'),
        ("operator raft list", 'Unknown command "list". Did you mean "list-peers"?'),
        ("--help membres", 'Unknown command "membres". Did you mean "members"?'),
        ("xy", 'Unknown command "xy".'),
        ("nonsense", 'Unknown command "nonsense".'),
    ],
)
def test_a_mistyped_command_gets_a_suggestion(typed, last_line):
    done = run_program(["/bin/other", *typed.split()], executable=BINARY)
    assert (
        done.returncode != 0
        and done.stderr.startswith("Usage: other ")
        and done.stderr.splitlines()[-1] == last_line
    )


def test_a_restore_brings_back_what_was_saved(server, tmp_path):
    for index in range(20):  # Make the archive large enough to be sent in several chunks.
        assert server.put("restored/%d" % index, os.urandom(100_000))
    expected = server.get_json("/v1/kv/restored/19")[0]["Value"]
    assert run(server, tmp_path, "snapshot", "save", "b.tgz").returncode == 0
    assert server.put("restored/19", b"later")
    done = run(server, tmp_path, "snapshot", "restore", "b.tgz")
    assert (done.returncode, done.stdout, done.stderr) == (0, "Restored snapshot\n", "")
    assert server.get_json("/v1/kv/restored/19")[0]["Value"] == expected


def test_a_refused_restore_reports_its_reason_for_any_file_size(server, tmp_path):
    (tmp_path / "junk.tgz").write_bytes(os.urandom(50_000_000))
    done = run(server, tmp_path, "snapshot", "restore", "junk.tgz")
    assert done.returncode == 1
    assert done.stderr.startswith("Error restoring snapshot: Unexpected response code: ")


@pytest.mark.parametrize(
    "words, expected",
    [
        (["consul", "k"], ["keygen", "keyring", "kv"]),
        (["consul", "kv", ""], ["delete", "export", "get", "history", "import", "put"]),
        (["consul", "kv", "get", "-ke"], ["-keys"]),
        (["proconsul", "operator", "raft", "l"], ["list-peers"]),
    ],
)
def test_bash_completes_commands_and_options(words, expected, tmp_path):
    script = tmp_path / "completion"
    with open(script, "wb") as file:
        run_program([BINARY, "completion", "bash"], stdout=file, check=True)
    line = '. "$0"; COMP_WORDS=("$@"); COMP_LINE="$*"; _proconsul; printf "%s\\n" "${COMPREPLY[@]}"'
    done = run_program(["bash", "-c", line, str(script), BINARY, *words[1:]], check=True)
    assert done.stdout.split() == expected

    # Consul installs `complete -C`, with which bash calls the program itself.
    typed = " ".join(words)
    for variables in (
        {"COMP_LINE": typed},
        {"COMP_LINE": typed, "COMP_POINT": "999"},
        {"COMP_LINE": typed + " later words", "COMP_POINT": str(len(typed))},
    ):
        done = run_program([BINARY, words[0], words[-1], words[-2]], env=os.environ | variables)
        assert (done.returncode, done.stdout.splitlines(), done.stderr) == (0, expected, "")


@pytest.mark.parametrize("option", ["-autocomplete-install", "--autocomplete-uninstall"])
def test_an_installation_script_continues_after_autocomplete(option, tmp_path):
    """Provisioning scripts for Consul run this under `set -e`."""
    (tmp_path / ".bashrc").touch()
    environment = os.environ | {"HOME": str(tmp_path)}
    done = run_program(["consul", option], executable=BINARY, env=environment)
    assert (done.returncode, done.stdout) == (0, "") and "Nothing was changed" in done.stderr
    assert (tmp_path / ".bashrc").read_text() == ""


@pytest.mark.parametrize(
    "typed, same_as",
    [("--help kv", "kv"), ("-h kv get", "kv get"), ("-help agent", "agent"), ("-h kv x", "kv")],
)
def test_the_help_option_may_precede_the_command(typed, same_as):
    expected = run_program([BINARY, *same_as.split(), "-h"], check=True).stdout
    assert run_program([BINARY, *typed.split()], check=True).stdout == expected


def info(agent):
    """Returns {"section.key": value} for the output of `info`."""
    sections = re.findall(r"(?m)^(\w+):\n((?:\t.*\n)*)", agent.cli("info").stdout)
    return {
        name + "." + key: value
        for name, lines in sections
        for key, value in re.findall(r"\t(\w+) = (.*)", lines)
    }


def test_info_has_the_fields_that_scripts_read(server):
    wanted = {"raft.last_contact": "0", "serf_lan.encrypted": "false", "serf_lan.failed": "0"}
    assert wanted.items() <= info(server).items()

    encrypted = {"encrypt": "A" * 43 + "=", "gossip_lan": {"probe_interval": "200ms"}}
    with contextlib.closing(Site(2, encrypted)) as site:
        first, second = site.servers
        first.start()
        alone = wait_for("the first server", lambda: info(first))
        assert (alone["raft.last_contact"], alone["serf_lan.encrypted"]) == ("never", "true")
        second.start()
        leader = site.wait_leader()
        (follower,) = site.others(leader)
        leader.kill()
        wait_for("the failure", lambda: info(follower)["serf_lan.failed"] == "1")
        duration = re.compile(r"[\d.m]+s")
        wait_for("a duration", lambda: duration.fullmatch(info(follower)["raft.last_contact"]))


def test_an_installation_brings_manual_page_and_completion(tmp_path):
    """Installs from the build directory that contains the program under test."""
    build = os.path.dirname(os.path.realpath(BINARY))
    subprocess.run(
        ["cmake", "--install", build],
        env=dict(os.environ, DESTDIR=str(tmp_path)),
        stdout=subprocess.DEVNULL,
        timeout=60,
        check=True,
    )
    share = tmp_path / "usr" / "local" / "share"
    page = gzip.decompress((share / "man" / "man1" / "proconsul.1.gz").read_bytes()).decode()
    assert "(null)" not in page and os.listdir(share.parent / "bin") == ["proconsul"]
    order = ["proconsul status", '.SS "status', "/etc/proconsul.d", "/var/lib/proconsul", ".B acl"]
    assert sorted(order, key=page.index) == order and ".B kv get" in page
    assert "complete " in (share / "bash-completion" / "completions" / "proconsul").read_text()
    assert (share / "fish" / "vendor_completions.d" / "proconsul.fish").stat().st_size > 1000


def test_a_semaphore_keeps_its_holders_when_they_cannot_be_listed(server, tmp_path):
    """A failed listing must not count as "no live holders", which would admit more commands than
    the limit."""

    class FailListings(http.server.BaseHTTPRequestHandler):
        def relay(self):
            status, body = 500, b"No cluster leader"
            request = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            if "recurse" not in self.path:
                upstream = http.client.HTTPConnection(server.address, HTTP_PORT, timeout=30)
                upstream.request(self.command, self.path, request)
                response = upstream.getresponse()
                status, body = response.status, response.read()
                upstream.close()
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        do_GET = do_PUT = do_DELETE = relay

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), FailListings) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        # The outer command holds one slot while the inner one competes through the proxy.
        inner = "%s lock -http-addr 127.0.0.1:%d -n 2 slots touch ran; %s kv get slots/.lock" % (
            BINARY,
            proxy.server_port,
            BINARY,
        )
        result = run(server, tmp_path, "lock", "-n", "2", "slots", inner)
        proxy.shutdown()
    assert "Lock acquisition failed" in result.stderr
    assert not (tmp_path / "ran").exists()
    assert len(json.loads(result.stdout)["Holders"]) == 1


def test_invalid_base64_is_not_written(server, tmp_path):
    assert run(server, tmp_path, "kv", "put", "-base64", "encoded", "not base64!").returncode == 1
    assert server.get_json("/v1/kv/encoded") is None


def test_snapshots_and_private_keys_are_readable_only_by_their_owner(server, tmp_path):
    for command in ("snapshot save b.snap", "tls ca create", "tls cert create -server"):
        assert run(server, tmp_path, *command.split()).returncode == 0
    secret = [tmp_path / "b.snap", *tmp_path.glob("*-key.pem")]
    assert [path.stat().st_mode & 0o777 for path in secret] == [0o600] * 3


def test_an_import_can_be_repeated_after_a_part_of_it(server, tmp_path):
    entries = [{"key": "imported/" + name, "value": "MQ=="} for name in "ab"]
    for part in (entries[:1], entries):
        assert run(server, tmp_path, "kv", "import", json.dumps(part)).returncode == 0
    assert server.get_json("/v1/kv/imported/?keys") == ["imported/a", "imported/b"]


# --- What people and their scripts give to a command. Set SEED to repeat a run. ---

SEMAPHORE = 16210313421097356768
FLAGS = [0, 42, 2**63 - 1, 2**63, SEMAPHORE, 2**64 - 1]
# Go's decoder refuses these for an unsigned 64-bit number.
NOT_FLAGS = [
    "-1",
    "42.0",
    "1e3",
    "007",
    str(2**64),
    '"42"',
    '"%d"' % SEMAPHORE,
    "true",
    "[1]",
    "{}",
]
NOT_STRINGS = ['{"ttl": 40}', "40", "1.5", "true", '["eA=="]']


def blanks(dice):
    return "".join(dice.choices([" ", "\t", "\n", "\r\n"], k=dice.randrange(3)))


def respell(dice, members):
    """Returns a JSON object with these members, whose values are JSON, in a harmless spelling."""
    parts = []
    for name, value in dice.sample(list(members.items()), len(members)):
        name = dice.choice([name, name.title(), name.upper()])
        parts.append("".join(blanks(dice) + part for part in ('"%s"' % name, ":", value, "")))
    return "{%s}" % ",".join(parts)


def import_file(server, directory, content, *options):
    (directory / "kv.json").write_bytes(content.encode() if isinstance(content, str) else content)
    return run(server, directory, "kv", "import", *options, "@kv.json")


def test_any_spelling_of_an_export_gives_the_same_keys(server, tmp_path, dice):
    """Keys and values keep their blanks, and flags their 64 bits, which a semaphore needs."""
    names = [" a ", "flags", '"flags": 1', "ä\u201c", "a%20b?c#d", "dir/"]
    for _ in range(10):
        entries = []
        for name in sorted(names):
            value = dice.choice([b"", b"\xef\xbb\xbf x\r\n", dice.randbytes(300)])
            entry = {"key": "same/" + name, "flags": dice.choice(FLAGS)}
            entries.append(entry | {"value": base64.b64encode(value).decode()})
        texts = []
        for entry in dice.sample(entries + entries[:1], len(entries) + 1):
            members = {n: json.dumps(v, ensure_ascii=dice.random() < 0.5) for n, v in entry.items()}
            members |= {n: "null" for n, v in entry.items() if not v and dice.random() < 0.5}
            members |= dice.choice([{}, {"namespace": '"default"'}, {"ModifyIndex": "7"}])
            texts.append(respell(dice, members))
        text = dice.choice(["", "\ufeff"]) + "[%s]" % ",".join(texts) + blanks(dice)
        server.call("DELETE", "/v1/kv/same/?recurse")
        done = import_file(server, tmp_path, text)
        assert (done.returncode, done.stderr) == (0, ""), text
        assert json.loads(run(server, tmp_path, "kv", "export", "same/").stdout) == entries, text


def test_an_import_with_a_value_of_another_type_writes_nothing(server, tmp_path, dice):
    """Such a value must not empty a key, which could be Patroni's configuration."""
    wrong = [(name, value) for name in ("key", "value") for value in NOT_STRINGS]
    for name, value in wrong + [("flags", value) for value in NOT_FLAGS]:
        members = {"key": '"typed/b"', "flags": "1", "value": '"eA=="', name: value}
        text = '[{"key": "typed/a"}, %s]' % respell(dice, members)
        done = import_file(server, tmp_path, text)
        assert done.returncode == 1 and re.search(
            r"kv.json:( entry 2|\d+:\d+): ", done.stderr
        ), text
    assert server.get_json("/v1/kv/typed/?keys") is None


@pytest.mark.parametrize(
    "entry, cause",
    [
        ('{"key": "b", "value": "eA==", "value": ""}', "kv.json:1:.*duplicate"),
        ('{"key": "b", "value": "eA==", "Value": ""}', 'entry 2: "value" is set twice'),
        ('{"key": "b", "val": "eA=="}', 'entry 2: .*unknown member "val"'),
        ('{"key": "refused", "value": "eA=="}', "entry 2: an earlier entry gives the key refused"),
        ('{"value": "eA=="}', 'entry 2: it has no "key"'),
        ("null", 'entry 2: it has no "key"'),
        ('"b"', "entry 2: .*cannot unmarshal string"),
        ('{"key": "/b"}', "entry 2: Key must not begin with a '/'"),
        ('{"key": "b", "namespace": "team"}', "entry 2: namespaces"),
        ('{"key": "b", "value": "{}"}', "base 64 decoding value for key b"),
        ('{"key":\u00a0"b"}', "kv.json:1:.*no-break space"),
        ('{"key": \u201cb\u201d}', "kv.json:1:.*typographic quote"),
    ],
)
def test_an_import_is_checked_before_its_first_write(server, tmp_path, entry, cause):
    done = import_file(server, tmp_path, '[{"key": "refused"}, %s]' % entry)
    assert done.returncode == 1 and re.search(cause, done.stderr), done.stderr
    assert server.get_json("/v1/kv/refused") is None


@pytest.mark.parametrize(
    "content, status, message",
    [
        ('[{"key": "a"}]'.encode("utf-16"), 1, "kv.json:1:1: the text is UTF-16"),
        ('[{"key": "ä"}]'.encode("latin-1"), 1, "kv.json:1:11: the byte 0xE4 is not UTF-8"),
        (json.dumps('[{"key": "a"}]'), 1, "found a JSON string. A template may have encoded it"),
        ('[{"key": "a", "flags": 1},]', 1, "commas only between items"),
        ('\ufeff// saved\n[{"key": "a"}]', 1, "JSON has no comments"),
        ('[{"key": "noted", "value": "", "flag": 1}]', 0, 'unknown member "flag" is ignored'),
    ],
)
def test_an_import_names_an_invisible_cause(server, tmp_path, content, status, message):
    done = import_file(server, tmp_path, content)
    assert done.returncode == status and message in done.stderr, done.stderr


def test_an_import_that_a_server_stops_says_what_was_written(server, tmp_path):
    values = {"a": "", "b": base64.b64encode(bytes(600_000)).decode(), "c": ""}
    text = json.dumps([{"key": key, "value": value} for key, value in values.items()])
    done = import_file(server, tmp_path, text, "-prefix=part/")
    assert (done.returncode, done.stdout) == (1, "Imported: part/a\n")
    assert "for key part/b: " in done.stderr and "1 of 3 keys" in done.stderr
    assert server.get_json("/v1/kv/part/?keys") == ["part/a"]


def test_a_transaction_takes_exactly_the_unsigned_numbers_as_flags(server, tmp_path, dice):
    def put(flags):
        value = base64.b64encode(dice.randbytes(dice.choice([1, 3000]))).decode()
        members = {"verb": '"set"', "key": '"flagged"', "flags": flags, "Value": '"%s"' % value}
        status, _, _ = server.request("PUT", "/v1/txn", '[{"KV":%s}]' % respell(dice, members))
        return status, value

    for flags in FLAGS:
        status, value = put(str(flags))
        entry = server.get_json("/v1/kv/flagged")[0]
        assert (status, entry["Flags"], entry["Value"]) == (200, flags, value)
    assert {put(flags)[0] for flags in NOT_FLAGS} == {400}
    watched = run(server, tmp_path, "watch", "-type=key", "-key=flagged")
    assert json.loads(watched.stdout)["Flags"] == FLAGS[-1]
    node = {"Node": "flagged", "Address": "10.0.0.1", "Meta": {"Flags": "1"}}
    done = server.call("PUT", "/v1/txn", [{"Node": {"Verb": "set", "Node": node}}])
    assert done["Results"][0]["Node"]["Meta"] == node["Meta"]


@pytest.fixture(name="gateway")
def gateway_fixture(tmp_path):
    """Gives a function that runs a command against a proxy without TLS. It returns the result, and
    the proxy's requests as (target, token, authorization, body). HOST stands for the proxy."""
    requests = []

    class Handler(http.server.BaseHTTPRequestHandler):
        def reply(self):
            body = self.rfile.read(int(self.headers["Content-Length"] or 0))
            secrets = self.headers["X-Consul-Token"], self.headers["Authorization"]
            requests.append((self.path, *secrets, body))
            self.send_response(200)
            self.send_header("Content-Length", "2")
            self.end_headers()
            self.wfile.write(b"[]")

        do_GET = do_PUT = reply

        def log_message(self, *_):
            pass

    def call(settings, *words):
        host = "127.0.0.1:%d" % proxy.server_port
        settings = {"CONSUL_HTTP_ADDR": "HOST"} | settings
        env = os.environ | {name: value.replace("HOST", host) for name, value in settings.items()}
        words = [word.replace("HOST", host) for word in words]
        requests.clear()
        return run_program([BINARY, *words], env=env, cwd=tmp_path), requests[:]

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as proxy:
        threading.Thread(target=proxy.serve_forever, args=[0.05], daemon=True).start()
        yield call
        proxy.shutdown()


CREATE_TOKEN = ("acl", "token", "create", "-policy-name", "patroni")


def test_any_spelling_of_the_settings_gives_the_same_request(gateway, tmp_path, dice):
    """The address has a path, as it does for a reverse proxy."""
    variables = {"http-addr": "ADDR", "token": "TOKEN", "token-file": "TOKEN_FILE"}
    for _ in range(30):
        token = dice.choice(["", "\ufeff"]) + blanks(dice) + "secret" + blanks(dice)
        (tmp_path / "token").write_bytes(token.encode())
        given = {"http-addr": "http://HOST/tools/consul" + dice.choice(["", "/"])}
        given |= dice.choice([{"token": "secret"}, {"token-file": "token"}])
        settings = {"CONSUL_HTTP_AUTH": "a:b" + dice.choice(["", "\r"])}
        settings["CONSUL_HTTP_SSL"] = dice.choice(["", "false", "0", "False"]) + blanks(dice)
        options = ["-datacenter=" + blanks(dice) + "east" + blanks(dice)]
        for name, value in given.items():
            value = blanks(dice) + value + blanks(dice)
            if dice.random() < 0.5:
                settings["CONSUL_HTTP_" + variables[name]] = value
            else:
                options.append("-%s=%s" % (name, value))
        done, requests = gateway(settings, "catalog", "datacenters", *options)
        expected = ("/tools/consul/v1/catalog/datacenters?dc=east", "secret", "Basic YTpi", b"")
        assert (done.returncode, requests) == (0, [expected]), (settings, options, done.stderr)
        _, requests = gateway({}, "acl", "set-agent-token", "agent", "@token")
        assert json.loads(requests[0][3]) == {"Token": "secret"}
        _, requests = gateway({}, *CREATE_TOKEN, "-secret", "@token")
        assert json.loads(requests[0][3])["SecretID"] == "secret"


@pytest.mark.parametrize("file", ["/dev/null", "missing"])
def test_a_file_without_a_secret_creates_no_token(gateway, file):
    done, requests = gateway({}, *CREATE_TOKEN, "-secret", "@" + file)
    assert (done.returncode, requests) == (1, []) and file in done.stderr


def test_an_empty_file_does_not_remove_an_agents_token(gateway):
    done, requests = gateway({}, "acl", "set-agent-token", "agent", "@/dev/null")
    assert (done.returncode, requests) == (1, []) and "/dev/null is empty" in done.stderr
    assert json.loads(gateway({}, "acl", "set-agent-token", "agent", "")[1][0][3]) == {"Token": ""}


def test_a_duration_without_a_unit_is_named(server, tmp_path):
    lines = ["agent -dev -retry-interval=30", "agent -dev -hcl=session_ttl_min=30"]
    lines.append('agent -dev -hcl=check={name="c",ttl=30}')
    for name in commands():
        options = re.findall(
            r"(-[\w-]+)=<duration>", run_program([BINARY, *name.split(), "-h"]).stdout
        )
        # The fence's hook only warns, because a failure would block the promotion.
        if name not in ("agent", "fence hook"):
            lines += ["%s %s=30" % (name, option) for option in options]
    assert len(lines) > 8
    for line in lines:
        done = run(server, tmp_path, *line.split())
        assert (
            done.returncode != 0 and "missing unit in duration" in done.stdout + done.stderr
        ), line


def test_a_wrong_path_in_the_address_is_no_empty_store(server):
    for command in "kv export", "kv get -recurse", "kv get -keys", "kv get":
        address = "-http-addr=http://%s:%d" % server.endpoint()
        assert server.cli(*command.split(), address, "unused/").returncode == (command == "kv get")
        done = server.cli(*command.split(), address + "/v1", "top")
        assert (done.returncode, done.stdout) == (1, "") and "path /v1/v1/kv/top" in done.stderr


@pytest.mark.parametrize("variable", ["CONSUL_HTTP_SSL", "CONSUL_HTTP_SSL_VERIFY"])
def test_an_unclear_boolean_does_not_disable_tls(gateway, variable):
    for value in ('"true"', "'true'", "yes", "on", "no", "2", "tRUE", "true\u00a0", "true # TLS"):
        done, requests = gateway({variable: value}, "members")
        assert (done.returncode, requests) == (1, []) and variable + " is" in done.stderr, value


@pytest.mark.parametrize(
    "content, cause",
    [
        ("secret\r\n".encode("utf-16"), "token:1:1: the text is UTF-16"),
        (b"secret\0\0", "token:1:7: found a NUL"),
        (b"secret\nother\n", "token:1:7: found a second line"),
        (b"\x1b[0msecret", "token:1:1: a control"),
        ("secret\u00a0".encode(), "no-break space"),
        ("\u201csecret\u201d".encode(), "typographic quote"),
        (b"secret" * 1000, "too long"),
        (b"", "token is empty"),
        ("\ufeff \r\n".encode(), "token is empty"),
    ],
    ids=range(9),
)
def test_a_token_that_cannot_be_sent_is_refused(gateway, tmp_path, content, cause):
    (tmp_path / "token").write_bytes(content)
    done, requests = gateway({}, "members", "-token-file=token")
    assert (done.returncode, requests) == (1, []) and cause in done.stderr, done.stderr
    assert "secret" not in done.stderr


@pytest.mark.parametrize(
    "variable, value, cause",
    [
        ("CONSUL_HTTP_TOKEN", "a\r\nX-Other: b", "CONSUL_HTTP_TOKEN:1:2: found a second line"),
        ("CONSUL_HTTP_ADDR", "HOST\u00a0", "no-break space"),
        ("CONSUL_HTTP_TOKEN_FILE", "/dev/null", "/dev/null is empty"),
    ],
)
def test_a_variable_that_cannot_be_sent_is_refused(gateway, variable, value, cause):
    done, requests = gateway({variable: value}, "members")
    assert (done.returncode, requests) == (1, []) and cause in done.stderr, done.stderr


@pytest.mark.parametrize("redirection", [">/dev/full", ">&-"])
def test_a_command_fails_if_its_output_cannot_be_written(server, redirection):
    env = os.environ | {"CONSUL_HTTP_ADDR": "%s:%d" % server.endpoint()}
    short = "keygen, version, -h, kv -h, members, kv get top, kv export top, kv put a b, status"
    for words in (short + ", kv export, manual, watch -type=nodes").split(", "):
        done = run_program(["sh", "-c", '"$0" %s %s' % (words, redirection), BINARY], env=env)
        assert done.returncode != 0 and done.stderr.count("cannot write the output") == 1, words


# --- the connection ---


@contextlib.contextmanager
def scripted_agent(choose, status_of_post=501):
    """Yields an address, and the path and client port of each write to it. `choose` returns how to
    respond to the next request: a body, and "keep", "announce", "close" or "drop"."""
    writes = []

    class Handler(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self):
            body, end = choose()
            head = "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n" % len(body)
            head += "Connection: close\r\n\r\n" if end == "announce" else "\r\n"
            self.close_connection = end != "keep"
            if end != "drop":
                # The end of the connection arrives together with the response.
                self.connection.sendall(head.encode() + body, socket.MSG_MORE * (end == "close"))

        def do_POST(self):
            self.send_error(status_of_post)

        def do_PUT(self):
            self.rfile.read(int(self.headers["Content-Length"]))
            writes.append((self.path.partition("?")[0], self.client_address[1]))
            self.do_GET()

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as agent:
        threading.Thread(target=agent.serve_forever, args=[0.01]).start()
        try:
            yield "-http-addr=127.0.0.1:%d" % agent.server_port, writes
        finally:
            agent.shutdown()


def test_a_command_keeps_its_connection_and_never_repeats_a_write(dice):
    keys = ["k/%03d" % number for number in range(200)]
    text = json.dumps([{"key": key, "value": "dg=="} for key in keys])
    for dropped in None, dice.randrange(200):
        ends = dice.choices(["keep", "announce", "close"], [20, 1, 1], k=200)
        script = iter(ends[:dropped] + ["drop"])
        with scripted_agent(lambda script=script: (b"true", next(script))) as (address, writes):
            done = run_program([BINARY, "kv", "import", address, "-"], input=text)
        assert done.returncode == (dropped is not None), done.stderr
        count = 200 if dropped is None else dropped + 1
        assert [path for path, _ in writes] == ["/v1/kv/" + key for key in keys[:count]]
        assert len({port for _, port in writes}) <= 1 + count // 2


@pytest.mark.parametrize("status", [404, 501])
def test_a_command_proceeds_if_the_agent_cannot_check_it(status):
    """Consul lacks the endpoint, and earlier releases of Proconsul reject it."""
    with scripted_agent(lambda: (b"true", "keep"), status) as (address, writes):
        done = run_program([BINARY, "kv", "put", address, "service/shop/leader"])
    assert (done.returncode, len(writes)) == (0, 1) and "version 1.4.0 or later" in done.stderr


@pytest.mark.parametrize("indent", [None, 4])
def test_a_listing_is_read_in_any_layout(indent):
    """Consul indents its responses in development mode."""
    entries = [
        {"Value": None, "Key": 'a"},{"Key":"\\ä', "Flags": 2**64 - 1, "More": {"Key": "inner"}},
        {"Key": "b", "Flags": 0, "Value": "Pz8/"},
    ]
    body = json.dumps(entries, indent=indent).replace("/", "\\/").encode()
    with scripted_agent(lambda: (body, "keep")) as (address, _):
        listed = run_program([BINARY, "kv", "get", "-recurse", address]).stdout
        exported = json.loads(run_program([BINARY, "kv", "export", address]).stdout)
    assert listed == entries[0]["Key"] + ":\nb:???\n"
    assert exported == [
        {"key": one["Key"], "flags": one["Flags"], "value": one["Value"] or ""} for one in entries
    ]
    with scripted_agent(lambda: (b"<html>{}</html>", "keep")) as (address, _):
        assert "not valid JSON" in run_program([BINARY, "kv", "export", address]).stderr
