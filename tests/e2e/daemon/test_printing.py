"""Data from other hosts and clients is never taken for structure, and never controls a terminal.
The rule is in docs/reference/commands.md. Set SEED to repeat a run."""
import base64
import concurrent.futures
import contextlib
import http.server
import json
import os
import pathlib
import pty
import re
import subprocess
import termios
import threading
import tty
import urllib.parse

import pytest
from harness import BINARY, ROOT, Site, run_program, wait_for
from harness.topics.manual import commands
from harness.topics.patroni_records import LEADER, MemberRecords

# The sequences are harmless: they reset the colours or move the cursor.
PARTS = ["\x1b[0m", "\x9b0m", "\x85", "\x7f", "\r", "\b", "\x1f", "\nFORGED", "\tFORGED"]
PARTS += ["%s%d", "{Node}", "[{Detail}]", '"Flags":1', "\\u0000", "|", "é"]
FIELDS = ["Flags", 'a"Flags', "Key", "Value", "Node", "Meta", "Services", "\\u0000"]
PROGRESS = re.compile(r"\x1b\[K\d+ [\w ]+\r|\r\x1b\[K")
ID = "11111111-2222-3333-4444-555555555555"

# These commands read only the operator's arguments and files, or print no name unquoted.
LOCAL = """agent, completion, exec, keygen, login, logout, manual, operator log dump,
    operator log verify, site add, site create, site generate, site reissue, site remove,
    site revoke, site rotate, tls ca create, tls cert create, troubleshoot ports, validate,
    runbook, version, fence, fence hook, fence install, fence remove, operator patroni stopped,
    site apply, site grant, site status"""
FROM_FILES = """snapshot decode, snapshot inspect, operator snapshot dump,
    operator snapshot verify"""
# Apart from errors, these print only their arguments, IDs, numbers and the servers' settings.
NO_NAMES = """acl bootstrap, acl policy create, acl policy delete, acl replication resume,
    acl replication status, acl role create, acl role delete, acl set-agent-token, acl token create,
    acl token delete, catalog datacenters, debug, event, force-leave, info, join, keyring,
    kv delete, kv import, kv put, leave, lock, operator autopilot get-config,
    operator autopilot set-config, operator patroni dismiss, operator raft remove-peer,
    operator raft transfer-leader, operator snapshot verify, operator usage instances, reload, rtt,
    services deregister, services register, session destroy, snapshot save, alias set"""
# The test cannot give these a name through the API: they show gossip, Raft, the log or Consul.
FROM_A_FAKE = "members, monitor, operator autopilot state, operator raft list-peers, migrate"

# What a command needs in order to send a request.
ARGUMENTS = {
    "acl policy create": "-name=p",
    "acl role create": "-name=r -policy-id=" + ID,
    "acl token create": "-policy-id=" + ID,
    "acl set-agent-token": "agent " + ID,
    "alias set": "-force a b",
    "event": "-name=e",
    "keyring": "-list",
    "kv history": "x",
    "kv import": '[{"key":"k"}]',
    "lock": "-monitor-retry=0 k true",
    "migrate": "-from={address}",
    "operator raft remove-peer": "-id=" + ID,
    "services deregister": "-id=s",
    "services register": "-name=s",
    "snapshot restore": "/dev/null",
    "watch": "-type=nodes",
}
for noun in ("policy", "role", "token"):
    for verb in ("read", "update", "delete", "clone"):
        ARGUMENTS["acl %s %s" % (noun, verb)] = "-id=" + ID
for one in "explain,force-leave,join,kv delete,kv get,kv put,rtt,session destroy".split(","):
    ARGUMENTS[one] = "x"
ARGUMENTS |= {"operator patroni dismiss": "x y", "snapshot save": "x"}


def names(text):
    return {" ".join(name.split()) for name in text.split(",")}


@pytest.fixture(name="hostile")
def hostile_fixture(dice):
    """Gives a function that returns its label, followed by all parts in a random order."""
    return lambda label: label + "".join(dice.sample(PARTS, len(PARTS)))


@contextlib.contextmanager
def fake_agent(respond):
    """Yields the address of a server that responds with the status and body of respond(path)."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def reply(self):
            if self.headers["Transfer-Encoding"]:
                while self.rfile.readline() not in (b"\r\n", b""):
                    pass
            self.rfile.read(int(self.headers["Content-Length"] or 0))
            status, body = respond(self.path)
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        do_GET = do_PUT = do_POST = do_DELETE = reply

        def log_message(self, *_):
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield "127.0.0.1:%d" % server.server_port
        finally:
            server.shutdown()


def run(words, address, directory, token="", output=subprocess.PIPE):
    env = os.environ | {"CONSUL_HTTP_ADDR": address, "CONSUL_HTTP_TOKEN": token, "NO_COLOR": "1"}
    options = {"stdout": output, "stderr": subprocess.STDOUT, "text": False}
    return run_program([BINARY, *words], env=env, cwd=directory, **options).stdout


def on_terminal(*how):
    """Returns what run(*how) writes to a terminal, without the progress line."""
    ours, theirs = pty.openpty()
    tty.setraw(theirs)
    termios.tcsetwinsize(theirs, (500, 500))
    output = bytearray()

    def read():
        with contextlib.suppress(OSError):  # A terminal reports its end as an error.
            while chunk := os.read(ours, 4096):
                output.extend(chunk)

    with open(ours, "rb"), concurrent.futures.ThreadPoolExecutor() as pool, open(theirs, "wb"):
        pool.submit(read)
        run(*how, output=theirs)
    return PROGRESS.sub("", output.decode(errors="surrogateescape"))


def check_harmless(words, text, label):
    assert label in text, (words, text)
    assert not re.search("[\0-\b\v-\x1f\x7f-\x9f\udc80-\udcff]|[\n\t]FORGED", text), (words, text)


def check(form, name, *how):
    """Checks a command that prints `name` as "text", "json" or "escaped", or in a "report"."""
    shown, piped = on_terminal(*how), run(*how).decode()
    check_harmless(how[0], shown, name[:4])
    if form == "report":
        check_harmless(how[0], piped, name[:4])
    elif form == "text":
        assert name in piped, (how[0], piped)
    elif form == "json":
        lines = how[0][:2] == ["snapshot", "decode"]
        values = [
            [json.loads(part) for part in (text.split("\n")[:-1] if lines else [text])]
            for text in (shown, piped)
        ]
        assert all(json.dumps(name)[1:-1] in json.dumps(value) for value in values), how[0]


def fill(server, hostile):
    """Writes hostile data, and returns (command, arguments, form, a name that it prints)."""
    node, service, tag, meta, output, session, key, reason, about, member, scope = map(
        hostile, "node serv tags meta outp sess keys reas desc memb scop".split()
    )
    record = {"Node": node, "Address": "10.0.0.9", "NodeMeta": {"Flags": meta}}
    record["Service"] = {"Service": service, "Tags": [tag]}
    record["Check"] = {"Name": "c", "Status": "passing", "Output": output}
    server.call("PUT", "/v1/catalog/register", record)
    holder = server.create_session(Name=session, Node=node, Checks=[])
    path, flags = "k/" + urllib.parse.quote(key, safe=""), "?flags=%d" % (2**64 - 1)
    assert server.put(path, "", flags + "&acquire=" + holder)
    server.call("PUT", "/v1/agent/maintenance?enable=true&reason=" + urllib.parse.quote(reason))
    server.call("PUT", "/v1/event/fire/" + urllib.parse.quote(meta, safe=""), "x")
    rules = "# rule\x1b[0m\x9b0m\n"
    acl = {"Name": "p", "Description": about}
    policy = server.call("PUT", "/v1/acl/policy", acl | {"Rules": rules})["ID"]
    acl["Policies"] = [{"ID": policy}]
    role = server.call("PUT", "/v1/acl/role", acl)["ID"]
    token = server.call("PUT", "/v1/acl/token", {"Description": about, "Roles": [{"ID": role}]})
    ids = {"policy": policy, "role": role, "token": token["AccessorID"]}

    primary = MemberRecords(server, "shop", 1, "primary", register=False)
    primary.name = urllib.parse.quote(member, safe="")
    primary.report("primary", tags={"Flags": 1.5, "a\0b": 10**30, tag: tag}, **LEADER)
    primary.name = member
    primary.register("primary", failure=output)
    primary.lead()
    other = MemberRecords(server, "other", 2, "primary", register=False)
    other.prefix = "service/" + urllib.parse.quote(scope, safe="")
    other.scope = scope
    other.start("primary")
    other.lead()
    server.store("h/initialize", tag.encode())
    server.store("h/config", json.dumps({tag: tag}))
    server.cli("snapshot", "save", "saved", check=True)
    assert server.put(path, "", flags + "&release=" + holder)

    cases = [
        ("catalog nodes", [], "text", node),
        ("catalog nodes", ["-detailed"], "text", meta),
        ("catalog nodes", ["-format=json"], "json", node),
        ("catalog services", [], "text", service),
        ("catalog services", ["-tags", "-node", node], "text", tag),
        ("session list", [], "text", session),
        ("kv get", ["-keys", "k/"], "text", key),
        ("kv get", ["-recurse", "k/"], "text", key),
        ("kv get", ["-recurse", "-detailed", "k/"], "text", key),
        ("kv export", ["k/"], "json", key),
        ("kv history", ["h/config"], "text", tag),
        ("kv history", ["h/initialize"], "text", tag),
        ("maint", [], "text", reason),
        ("watch", ["-type=nodes"], "json", meta),
        ("watch", ["-type=services"], "json", tag),
        ("watch", ["-type=checks"], "json", output),
        ("watch", ["-type=event"], "json", meta),
        ("watch", ["-type=keyprefix", "-prefix=k/"], "json", key),
        ("status", [], "report", scope),
        ("status", ["shop"], "report", member),
        ("status", ["-format=json"], "json", member),
        ("operator patroni status", [], "report", scope),
        ("doctor", [], "report", scope),
        ("doctor", ["-format=json"], "json", scope),
        ("explain", ["-verbose", "node", node], "report", node),
        ("explain", ["-format=json", "node", node], "json", node),
        ("snapshot decode", ["saved"], "json", node),
        ("snapshot inspect", ["-kvdetails", "saved"], "escaped", key),
        ("snapshot inspect", ["-kvdetails", "-format=json", "saved"], "json", key),
        ("snapshot restore", ["-dry-run", "saved"], "report", key),
        ("acl token clone", ["-id", ids["token"]], "text", about),
        ("acl token read", ["-expanded", "-id", ids["token"]], "text", rules),
    ]
    for kind, its_id in ids.items():
        cases.append(("acl %s list" % kind, [], "text", about))
        cases.append(("acl %s list" % kind, ["-format=json"], "json", about))
        cases.append(("acl %s read" % kind, ["-id", its_id], "text", about))
        cases.append(("acl %s update" % kind, ["-id", its_id], "text", about))
    return cases


def test_data_is_harmless_on_a_terminal_and_exact_in_a_pipe(hostile):
    extra = {"disable_http_unprintable_char_filter": True}
    with Site(1, extra, acl=True) as site, Site(1) as empty:
        server = site.servers[0]
        where = ("%s:%d" % server.endpoint(), site.dir, site.token)
        # Only a new site gets the locks of a snapshot, so only its dry run lists them.
        elsewhere = {"snapshot restore": ("%s:%d" % empty.servers[0].endpoint(), site.dir)}
        cases = fill(server, hostile)
        for command, arguments, form, name in cases:
            check(form, name, command.split() + arguments, *elsewhere.get(command, where))
        value = hostile("value\0").encode() + b"\x9b0m"
        server.put("value", value)
        for options in [], ["-recurse"], ["-detailed"]:
            words = ["kv", "get", *options, "value"]
            assert run(words, *where).endswith(value + b"\n")
            shown = on_terminal(words, *where)
            # Only a value that is printed alone keeps its lines.
            assert ("\nFORGED" in shown) == ("\tFORGED" in shown) == (not options)
            check_harmless(words, shown if options else re.sub("[\n\t]", "", shown), "value\\x00")
        exported = json.loads(run(["kv", "export", "k/"], *where))
        assert {entry["flags"] for entry in exported} == {2**64 - 1}
    # A new command needs a case, or a place in one of the lists.
    known = {case[0] for case in cases} | names(",".join([LOCAL, NO_NAMES, FROM_A_FAKE]))
    # The dump of a data directory quotes every key, also in a pipe.
    assert known | {"operator snapshot dump"} == set(commands())


def test_the_names_of_members_and_the_log_are_harmless_on_a_terminal(hostile, tmp_path):
    name = hostile("name")
    line = name.replace("\n", "").replace("\t", "")
    member = {"Name": name, "Addr": "10.0.0.1", "Status": 4}
    member["Tags"] = {name: name, "Flags": "x", "a\0b": "", "\\u0000": ""}
    server = {"ID": name, "Node": name, "Name": name, "Address": name}
    bodies = {
        "agent/members": [member],
        "operator/raft/configuration": {"Servers": [server]},
        "operator/autopilot/state": {"Leader": name, "Voters": [name], "Servers": {name: server}},
    }

    def respond(target):
        path = target.removeprefix("/v1/").partition("?")[0]
        if path == "agent/monitor":
            return 200, line.encode() + b"\n"
        return 200, json.dumps(bodies.get(path, {}), ensure_ascii=False).encode()

    with fake_agent(respond) as address:
        check("text", line, ["monitor"], address, tmp_path)
        for words in (
            "members",
            "members -detailed",
            "operator raft list-peers",
            "operator autopilot state",
            "keyring -use=" + base64.b64encode(bytes(32)).decode(),
        ):
            check("text", name, words.split(), address, tmp_path)
        tags = "Flags=x,a\ufffdb=,\\u0000="
        assert tags in run(["members", "-detailed"], address, tmp_path).decode()


def test_every_command_prints_an_error_harmlessly(hostile, tmp_path):
    body = hostile("oops").encode() + b"\x9b0m"
    with fake_agent(lambda _: (500, body)) as address:
        for name in sorted(set(commands()) - names(LOCAL + "," + FROM_FILES)):
            words = (name + " " + ARGUMENTS.get(name, "").replace("{address}", address)).split()
            check_harmless(words, on_terminal(words, address, tmp_path), "oops")
        assert body in run(["members"], address, tmp_path)


def test_no_command_takes_an_unknown_path_for_an_empty_result(tmp_path):
    """A missing record has the header X-Consul-Index, and an unknown path has not."""
    commands_and_more = set(commands()) | {"kv get -recurse", "kv get -keys", "kv delete -recurse"}
    with fake_agent(lambda _: (404, b"")) as address:
        env = os.environ | {"CONSUL_HTTP_ADDR": "http://%s/v1" % address}
        # A watch reports the error and tries again.
        for name in sorted(commands_and_more - names(",".join([LOCAL, FROM_FILES, "watch"]))):
            words = (name + " " + ARGUMENTS.get(name, "").replace("{address}", address)).split()
            done = run_program([BINARY, *words], env=env, cwd=tmp_path)
            assert done.returncode != 0 and "must not include /v1" in done.stderr, (name, done)


def test_no_command_drops_a_stray_word_or_the_options_after_it(tmp_path, dice):
    """Each command gets one word more than its usage allows, and then changes nothing."""
    requests = []
    # These take any number of words, which are files, hosts or another program's command line.
    lists = "exec, lock, services deregister, services register, site rotate, validate, watch"
    lists += ", site apply"
    with fake_agent(lambda path: requests.append(path) or (200, b"true")) as address:
        env = os.environ | {"CONSUL_HTTP_ADDR": address}
        lines = ["services register -port=80 web.json", "maint -enable -reason new disk -service x"]
        lines.append("operator autopilot set-config -cleanup-dead-servers false -min-quorum 3")
        # The fence's hook only warns, because a failure would block the promotion.
        for name in sorted(set(commands()) - names(lists + ", login, logout, fence hook")):
            usage = run_program([BINARY, *name.split(), "-h"]).stdout.partition("\n")[0]
            wanted = [word for word in usage.split()[2 + len(name.split()) :] if "-" not in word]
            words = ["x" for word in wanted if word != "[options]"]
            stray = "-wan" if name == "join" else dice.choice(["false", "stray", "0", "-"])
            lines.append(" ".join([name, "-name=e" * (name == "event"), *words, stray]))
        for line in lines:
            done = run_program([BINARY, *line.split()], env=env, cwd=tmp_path)
            assert done.returncode != 0 and not os.listdir(tmp_path), line
            assert set(requests) <= {"/v1/agent/self"}, line
            named = r"(?i)too many|unexpected|node names? must|precede|not both"
            assert re.search(named, done.stdout.partition("Usage:")[0] + done.stderr), (line, done)


def test_no_command_formats_a_string_past_the_filter():
    """The exempt files print only the operator's own input, or the program's tables."""
    exempt = re.compile(r"cli_(agent|call|child|manual|text|tls|version)\.c|/site/")
    call = re.compile(r"\bv?f?printf\([^;]*%[-*.\d]*s|\bvf?printf\(")
    files = list(pathlib.Path(ROOT, "server/cli").rglob("*.c"))
    assert files
    assert not [f for f in files if not exempt.search(str(f)) and call.search(f.read_text())]


def test_no_name_stops_a_listing_or_another_hosts_watch():
    """A host's token may choose the names of its services and of its metadata. Those names become
    the names of members in responses, where they must not be taken for our own fields."""
    with Site(1) as site:
        server, seen = site.servers[0], pathlib.Path(site.dir, "seen")
        handler = ["sh", "-c", "cat >>%s" % seen]
        site.start_agent({"watches": [{"type": t, "args": handler} for t in ("nodes", "services")]})
        meta = dict.fromkeys(FIELDS, "1")
        for name in FIELDS:
            record = {"Node": "other", "Address": "10.0.0.1", "NodeMeta": meta}
            record["Service"] = {"Service": name}
            server.call("PUT", "/v1/catalog/register", record)
        later = {"Node": "later-node", "Address": "10.0.0.2", "Service": {"Service": "later-one"}}
        server.call("PUT", "/v1/catalog/register", later)
        for name in ("later-node", "later-one"):
            wait_for("a run with " + name, lambda name=name: name in seen.read_text())

        nodes = json.loads(server.cli("watch", "-type=nodes", check=True).stdout)
        assert meta in [node["Meta"] for node in nodes]
        assert "other" in server.cli("catalog", "nodes", check=True).stdout
        listed = server.cli("catalog", "services", check=True).stdout
        assert set(FIELDS) <= set(listed.splitlines())
        assert "Flags" in server.cli("catalog", "services", "-node=other", check=True).stdout


def pasted(command):
    """Returns the arguments that a shell makes of a command."""
    done = run_program(["bash", "-c", r"printf '%s\0' " + command], text=False, check=True)
    return done.stdout.decode().split("\0")[:-1]


def test_a_printed_command_can_be_pasted(hostile):
    """It stays on one line, also in a pipe, and gives a shell the names as they are."""
    members = ["pg1", "node 1", "it's $HOME; (a) * \\ ! ~", "a `b` c", hostile("memb")]
    with Site(1, {"disable_http_unprintable_char_filter": True}) as site:
        server, expected = site.servers[0], []
        for number, name in enumerate(members):
            scope = "shop%d" % number
            old, new = (MemberRecords(server, scope, n, register=False) for n in (1, 2))
            old.expire()
            old.session = server.create_session(
                Name=scope + "-" + name, Node=old.node, Checks=[], Behavior="delete", LockDelay="0s"
            )
            old.name = urllib.parse.quote(name, safe="")
            old.report("primary")
            assert server.put(old.prefix + "/leader", name.encode(), "?acquire=" + old.session)
            old.expire()
            new.lead()
            new.report("primary")
            expected.append([old.prefix + "/leader", name])

        def advised(text):
            found = re.findall(r"`proconsul operator patroni dismiss (service/[^`\n]*)`", text)
            return sorted(map(pasted, found))

        wait_for("the warnings", lambda: len(advised(server.cli("status").stdout)) == len(members))
        where = ("%s:%d" % server.endpoint(), site.dir)
        for command in ("status", "doctor"):
            assert advised(run([command], *where).decode()) == expected
            assert advised(on_terminal([command], *where)) == expected


def test_the_sites_directory_is_quoted(tmp_path):
    def site(*words):
        command = [BINARY, "site", *words, "-dir", "Ann's Files"]
        return run_program(command, cwd=tmp_path, check=True).stdout

    site("create", "-server", "db-1=10.0.0.1", "-database", "db-1,db-2", "-scope", "shop")
    line = re.search("proconsul site revoke .*", site("add", "-replace", "db-2"))[0]
    assert pasted(line)[3:] == ["-dir", "Ann's Files", "db-2"]


def test_every_command_in_advice_stands_between_backticks():
    """Only there are its names quoted, and is it never wrapped."""
    files = list(pathlib.Path(ROOT, "server/diagnostics").rglob("*.[ch]"))
    assert files
    for file in files:
        code = re.sub(r'(?s)/\*.*?\*/|"\s+"', "", file.read_text())
        assert not re.findall(r"(?<!`)(?<!-u )\b(?:proconsul|patronictl|systemctl) .*", code), file
