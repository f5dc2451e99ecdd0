"""Tests the agent's side of the `exec=` and `provider=` entries (docs/how-to/cloud.md). Scripts
list the addresses here. tests/release/test_cloud.py runs the real proconsul-discover."""
import json
import os
import pathlib
import time
import urllib.parse

import pytest

from harness import BINARY, Site, run_program, wait_for
from harness.topics.releases import recent_log
from harness.topics.replacement import write_program

SECRET = "madeUpSecret"
ENTRY = 'provider=aws tag_key=role tag_value="{{ a server }}" secret_access_key=' + SECRET
WAITS = "not bootstrapping yet"


def lister(directory, script):
    """Returns an entry for this script, which records the pid of each run."""
    script = "echo $$ >>%s/runs; %s" % (directory, script)
    return "exec=%s --token=%s" % (write_program(directory, "list", script), SECRET)


def runs(directory):
    return (directory / "runs").read_text().split()


def wait_log(agent, text):
    wait_for(text, lambda: text in recent_log(agent), 90)


def assert_no_secret(agent):
    texts = [agent.log(), str(agent.get_json("/v1/agent/self")), agent.cli("doctor").stdout]
    agent.stop()
    assert SECRET not in "".join(texts)
    assert run_program(["grep", "-r", SECRET, agent.data_dir]).returncode == 1


def validate(directory, entry):
    path = directory / "agent.json"
    config = {"data_dir": str(directory), "bind_addr": "127.0.0.1", "retry_join": [entry]}
    path.write_text(json.dumps(config))
    done = run_program([BINARY, "validate", path], env=os.environ | {"PATH": str(directory)})
    assert SECRET not in done.stdout + done.stderr
    return done.returncode, done.stdout + done.stderr


def test_a_provider_entry_reaches_its_program_unchanged(tmp_path, monkeypatch):
    status, output = validate(tmp_path, ENTRY)
    assert status == 1 and "install the package proconsul-discover" in output
    monkeypatch.setenv("PATH", "%s:%s" % (tmp_path, os.environ["PATH"]))
    with Site(0, {"retry_join": [ENTRY], "bootstrap_expect": 3}) as site:
        for _ in range(3):
            site.add_server().start()
        wait_log(site.servers[0], WAITS)
        assert "proconsul-discover" in site.servers[0].log()

        addresses = " ".join(server.address for server in site.servers)
        script = 'echo "$*$(cat)" >>%s/input; echo %s' % (tmp_path, addresses)
        write_program(tmp_path, "proconsul-discover", script)
        assert validate(tmp_path, ENTRY)[0] == 0
        agent = site.start_agent()
        agent.store("key", "value")
        assert set((tmp_path / "input").read_text().splitlines()) == {ENTRY}
        bundle = tmp_path / "bundle"
        options = ["-duration=10s", "-interval=5s", "-archive=false", "-output", bundle]
        agent.cli("debug", *options, check=True)
        assert run_program(["grep", "-r", "provider=aws", bundle]).returncode == 0
        assert run_program(["grep", "-r", SECRET, bundle]).returncode == 1
        assert_no_secret(agent)
        assert_no_secret(site.servers[0])


def test_a_flag_joins_another_datacenter(tmp_path):
    def open_wan(agent):
        agent.ports["serf_wan"] = 8302

    with Site(1, prepare=open_wan) as site:
        other = site.add_server({"datacenter": "dc2", "retry_join": None})
        other.arguments = ["-retry-join-wan", lister(tmp_path, "echo " + site.servers[0].address)]
        other.start()
        wait_for("both datacenters", lambda: len(other.get_json("/v1/catalog/datacenters")) == 2)
        assert_no_secret(other)


def test_a_client_agent_with_a_server_needs_no_program(tmp_path):
    with Site(1) as site:
        server = site.servers[0]
        entry = lister(tmp_path, "echo asking >&2; echo " + server.address)
        agent = site.start_agent({"retry_join": [entry]})
        count = len(runs(tmp_path))
        time.sleep(4)  # several times retry_interval
        for one in (agent, server):
            assert one.request("PUT", "/v1/agent/join/" + urllib.parse.quote(entry, ""))[0] != 200
        assert len(runs(tmp_path)) == count

        agent.stop()
        lister(tmp_path, "exec sleep 600")
        agent.start()
        agent.store("key", "value")
        wait_for("the saved member", lambda: len(agent.get_json("/v1/agent/members")) == 2)
        assert "timed out" not in recent_log(agent)
        pid = wait_for("the run", lambda: runs(tmp_path)[count:])[0]
        agent.stop()
        program = pathlib.Path("/proc", pid, "exe")
        wait_for("the end of the program", lambda: not program.exists())


def test_new_credentials_do_not_discard_the_saved_members(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", "%s:%s" % (tmp_path, os.environ["PATH"]))
    with Site(1) as site:
        write_program(tmp_path, "proconsul-discover", "echo " + site.servers[0].address)
        agent = site.start_agent({"retry_join": [ENTRY]})
        agent.stop()
        write_program(tmp_path, "proconsul-discover", "exit 1")
        agent.extra["retry_join"] = [ENTRY + "Rotated"]
        agent.start()
        agent.store("key", "value")


def test_a_slow_program_does_not_lose_its_agent_to_another_site(tmp_path):
    with Site(1) as site, Site(1) as other:
        agent = site.start_agent()
        agent.stop()
        slow = lister(tmp_path, "sleep 4; echo " + site.servers[0].address)
        agent.extra["retry_join"] = [other.servers[0].address, slow]
        agent.start()
        agent.store("key", "value")
        assert site.servers[0].get_json("/v1/kv/key")


def test_all_attempts_share_one_run(tmp_path):
    with Site(0, {"bootstrap_expect": 1, "retry_interval": "1h"}) as site:
        server = site.add_server({"retry_join": [lister(tmp_path, "exit 1")]})
        server.start()
        wait_log(server, WAITS)
        assert len(runs(tmp_path)) == 1


@pytest.mark.parametrize(
    "script, message",
    [
        ('echo {own}; echo "refused: $1"; exit 1', "refused: --***=***"),
        ("exec yes {own}", "printed too much"),
        ("echo {own} {network}77", WAITS),
        pytest.param("true", "listed no address", marks=pytest.mark.deep),
        pytest.param("echo {own}; sleep 600", "timed out", marks=pytest.mark.deep),
    ],
)
def test_only_a_complete_list_founds_a_site(tmp_path, script, message):
    with Site(0, {"bootstrap_expect": 1}) as site:
        server = site.add_server()
        script = script.format(own=server.address, network=site.network)
        server.extra["retry_join"] = [lister(tmp_path, script)]
        server.start()
        wait_log(server, WAITS)
        wait_log(server, message)
        assert not server.leader()
        lister(tmp_path, "echo " + server.address)
        server.store("key", "value")
        assert_no_secret(server)


def test_bad_entries_do_not_hold_up_a_majority(tmp_path):
    malformed = "127.0.0.2:8301,127.0.0.3"
    site = Site(3)
    entries = [malformed, lister(tmp_path, "sleep 600")]
    site.extra["retry_join"] = entries + [server.address for server in site.servers]
    with site:
        log = site.wait_leader().log()
        assert malformed in log and "the program has timed out" not in log


@pytest.mark.parametrize("entry", ["a,b", "a b", "a:0", "exec=", "provder=aws key={{" + SECRET])
def test_validate_warns_of_a_malformed_entry(tmp_path, entry):
    status, output = validate(tmp_path, entry)
    assert status == 0 and "malformed entry" in output


@pytest.mark.parametrize("entry", ["", " ", " a "])
def test_an_empty_entry_and_blanks_around_one_are_not_malformed(tmp_path, entry):
    status, output = validate(tmp_path, entry)
    assert status == 0 and "malformed entry" not in output


def test_validate_accepts_a_missing_program_of_an_exec_entry(tmp_path):
    assert validate(tmp_path, "exec=/missing " + SECRET)[0] == 0


def test_wrong_quotes_reveal_no_secret(tmp_path):
    path = tmp_path / "agent.json"
    path.write_text('{"retry_join": ["provider=aws key="%s""]}' % SECRET)
    for arguments in (
        ["-config-file", path],
        ["-hcl", 'retry_join = ["provider=aws key="%s""]' % SECRET],
        ["-retry-join", "provider=aws", "key=" + SECRET],
    ):
        done = run_program([BINARY, "agent", *arguments])
        assert done.returncode != 0 and SECRET not in done.stdout + done.stderr
