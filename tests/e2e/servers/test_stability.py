"""Compares this version with the real program of each 1.x release, for the promises that
docs/reference/stability.md makes about commands, configurations and names. The release itself
supplies the expected results. test_upgrade.py tests the promises about upgrades and backups."""
import json
import os
import pathlib
import re

import pytest

import stable_names
from harness import BINARY, ROOT, Site, run_program, wait_for
from harness.acl import grant
from harness.topics import site_files
from harness.topics.doctor import IGNORE_LOAD
from harness.topics.patroni_records import LEADER, healthy, wait_ties
from harness.topics.primary_name import let_anyone_read_the_catalog
from harness.topics.releases import NEW_LEVEL, each_release, restart

pytestmark = pytest.mark.deep


def promised_names(release):
    """Returns the lines of the release's own list of stable names. Its directory depends on the
    release."""
    (path,) = release.sources().glob("tests/**/stable-names.txt")
    return {line for line in path.read_text().splitlines() if not line.startswith("#")}


@each_release
def test_the_list_of_stable_names_has_only_grown(release):
    current = pathlib.Path(ROOT, "tests/stability/stable-names.txt").read_text().splitlines()
    assert promised_names(release) <= set(current)


# --- Configurations ---

SAMPLE_VALUES = {
    "bool": [True, False],
    "duration": ["0s", "500us", "10s", "9000h"],
    "int": [-1, 0, 1, 9, 300, 65535, 1 << 31],
    "map": [{}, {"a": "5s"}],
    "number": [-1, 0.5],
    "string": ["", "a", "127.0.0.1", "/a/b", "a=b", '{{ "127.0.0.1" }}'],
    "strings": [[], ["a"], ["a b"], ["a=b"], ["127.0.0.1:53"], ["10.0.0.0/8"], ['{{ "::1" }}']],
}
# A sample for a key of a definition also gets the keys without which the definition is invalid.
REQUIRED_KEYS = {
    "check": {"name": "c", "http": "http://127.0.0.1:1/", "interval": "10s"},
    "service": {"name": "s"},
}


def sample_configurations(release):
    """Yields a file name and a text for each sample value of each key that the release supports,
    and for each example in its manual. Many of them are invalid."""
    for line in sorted(promised_names(release)):
        if match := re.fullmatch(r"setting (\S+) supported as (\w+)", line):
            for value in SAMPLE_VALUES.get(match[2], []):
                for name in reversed(match[1].split(".")):
                    if name in REQUIRED_KEYS:
                        value = REQUIRED_KEYS[name] | value
                    value = {name: value}
                yield "sample.json", json.dumps(value)
    for page in sorted(release.sources().glob("docs/**/*.md")):
        for language, text in re.findall(r"(?s)```(hcl|json)[^\n]*\n(.*?)```", page.read_text()):
            yield "sample." + language, text


@pytest.mark.unsanitized
@pytest.mark.parametrize("server", [True, False], ids=["server", "client agent"])
@each_release
def test_each_configuration_that_the_release_accepts_still_loads(release, server, tmp_path):
    base = tmp_path / "base.json"
    base.write_text(json.dumps({"server": server, "data_dir": "data", "bind_addr": "127.0.0.1"}))
    accepted, refusals = 0, []
    for name, text in sample_configurations(release):
        (tmp_path / name).write_text(text)
        if run_program([release.program(), "validate", base, name], cwd=tmp_path).returncode != 0:
            continue
        accepted += 1
        done = run_program([BINARY, "validate", base, name], cwd=tmp_path)
        if done.returncode != 0:
            refusals.append(text + ": " + done.stderr)
    assert not refusals, "".join(refusals)
    assert accepted > 500


@each_release
def test_both_versions_can_change_a_site_directory_and_keep_its_secrets(release, tmp_path):
    directory = tmp_path / "site"

    def run(binary, arguments):
        run_program([binary, *arguments.split()], cwd=tmp_path, check=True)

    def secrets():
        """Returns the long random words, which make up the tokens, keys and certificates."""
        files = site_files.tree(directory / "hosts").items()
        return {
            (name, word) for name, text in files for word in re.findall(r"[\w+/-]{36,}", text or "")
        }

    def passwords():
        return json.loads((directory / "secrets.json").read_text()).get("passwords")

    def validate_hosts():
        for host in (directory / "hosts").iterdir():
            (tmp_path / "etc").unlink(missing_ok=True)
            (tmp_path / "etc").symlink_to(host)
            for binary in (release.program(), BINARY):
                run(binary, "validate etc")

    hosts = "-server %s -database s1,db1=10.0.0.11 -app app=10.0.0.21" % site_files.SERVERS
    options = "-scope pg -replica-port 5432 -config-dir %s/etc" % tmp_path
    run(release.program(), "site create %s %s" % (hosts, options))
    validate_hosts()
    created = passwords()
    assert created
    for number, binary in enumerate((BINARY, release.program(), BINARY), 2):
        before = secrets()
        run(binary, "site generate")
        run(binary, "site add -database db%d=10.0.0.1%d -scope pg" % (number, number))
        assert before < secrets()
        assert passwords() == created
        validate_hosts()


@each_release
def test_the_release_accepts_a_new_site_without_authenticate_first(release, tmp_path):
    """Follows the way back in docs/how-to/security.md."""
    site_files.succeed(tmp_path, f"create -server s1=10.0.0.1 -config-dir {tmp_path}/site/hosts/s1")
    description = tmp_path / "site" / "description.hcl"
    description.write_text(description.read_text().replace("authenticate_first = true\n", ""))
    site_files.succeed(tmp_path, "generate")
    for arguments in ("validate site/hosts/s1", "site generate"):
        run_program([release.program(), *arguments.split()], cwd=tmp_path, check=True)


# --- Commands ---


@each_release
def test_the_commands_of_the_release_pass_its_recorded_cases_with_this_server(release):
    command = [pathlib.Path(ROOT, "tests", "conformance", "run-cli"), "--server-binary", BINARY]
    # The release cannot read the records in a snapshot of a higher level.
    command += ["--settings", json.dumps({"feature_level_max": release.level})]
    cases = release.sources() / "tests" / "conformance" / "cli"
    run_program([*command, "--binary", release.program(), "--dir", cases], check=True, timeout=900)


def write_failover(server):
    """Leaves the cluster pg after a failover to pg2. Returns the records of that member."""
    wait_ties(server)
    old, new = healthy(server, "pg")
    old.expire()
    new.lead()
    new.report("primary", **LEADER)
    new.register("primary")
    return new


# Consul lacks these commands, so they have no recorded cases. Each must print the text beside it.
OWN_COMMANDS = {
    "status": "pg2",
    "status pg": "pg2",
    "status -format=json": '"Holder"',
    "explain pg": "pg2",
    "explain -verbose pg": "pg2",
    "explain -format=json pg": '"Incident"',
    "doctor -settle=0s" + IGNORE_LOAD: "pg1",
    "doctor -settle=0s -format=json" + IGNORE_LOAD: '"Severity"',
    "session list": "pg-pg2",
    "snapshot save backup.snap": "verified",
    "snapshot restore backup.snap": "Restored snapshot",
}


@each_release
def test_the_commands_on_a_host_of_the_release_agree_with_those_of_this_version(release):
    with Site(1, acl=True) as site:
        write_failover(site.servers[0])
        site.binary = release.program()
        agent = site.start_agent()
        env = os.environ | {
            "CONSUL_HTTP_ADDR": "%s:%d" % agent.endpoint(),
            "CONSUL_HTTP_TOKEN": site.token,
        }
        for command, text in OWN_COMMANDS.items():

            def agrees():
                old = run_program([release.program(), *command.split()], env=env, cwd=site.dir)
                new = site.servers[0].cli(*command.split())
                if text not in old.stdout or old.returncode != new.returncode:
                    raise ValueError(old, new)
                return True

            # A warning can begin between the two commands.
            wait_for(command, agrees, 90)

        command = [release.program(), "snapshot", "restore", "-dry-run", "backup.snap"]
        dry_run = run_program(command, env=env, cwd=site.dir)
        if release.level < NEW_LEVEL:
            assert dry_run.returncode == 1 and "written by a later version" in dry_run.stderr
        else:
            assert "No lock would change hands" in dry_run.stdout


# --- Responses ---

# These responses are streams or archives, or show only the last seconds.
OMITTED = ("/v1/agent/monitor", "/v1/agent/metrics/stream", "/v1/snapshot", "/v1/agent/metrics")
MISSING_ID = "00000000-0000-4000-8000-000000000000"
REFUSED_WRITES = [
    ("/v1/session/renew/" + MISSING_ID, None),
    ("/v1/session/create", {"TTL": "1s"}),
    ("/v1/session/create", {"Node": "missing"}),
    ("/v1/session/create", {"Checks": ["missing"]}),
    ("/v1/kv/key?acquire=" + MISSING_ID, "value"),
    ("/v1/kv/key?cas=x", "value"),
    ("/v1/agent/service/register", {}),
    ("/v1/agent/service/deregister/missing", None),
    ("/v1/agent/check/pass/missing", None),
    ("/v1/txn", [{"KV": {"Verb": "get", "Key": "missing"}}]),
]


def write_examples(server):
    """Writes a record of each kind, and returns the names and IDs that select one in a path."""
    let_anyone_read_the_catalog(server)
    stable_names.register_dns_examples(server)
    primary = write_failover(server)
    service = {"Name": "web", "Tags": ["blue"], "Check": {"TTL": "1h", "Status": "passing"}}
    server.call("PUT", "/v1/agent/service/register", service)
    policy = server.call("PUT", "/v1/acl/policy", {"Name": "web"})
    role = server.call("PUT", "/v1/acl/role", {"Name": "web", "Policies": [{"Name": "web"}]})
    token = server.call("PUT", "/v1/acl/token", {"Roles": [{"Name": "web"}]})
    (query,) = server.call("GET", "/v1/query")
    names = ["web", "any", "alias/execute", primary.node, primary.prefix + "/leader"]
    return names + [primary.session, policy["ID"], role["ID"], token["AccessorID"], query["ID"]]


def read_paths(release, selectors):
    """Yields paths for each route that the release promises for GET."""
    for line in sorted(promised_names(release)):
        match = re.fullmatch(r"route (\S+) GET", line)
        if not match or match[1] in OMITTED:
            continue
        if match[1].endswith("/"):
            yield from (match[1] + selector for selector in selectors)
        else:
            yield match[1] + "?settle=0s"  # The doctor would otherwise wait.


def response_properties(server, method, path, body, token):
    """Yields the status, the names of Consul's headers, and the error or the fields' types."""
    status, headers, text = server.request(method, path, body, token=token)
    yield "status %d" % status
    yield from ("header " + name for name in headers if name.startswith("X-Consul-"))
    if headers.get_content_type() == "application/json" and text:
        yield from stable_names.paths_in(json.loads(text))
    else:
        # Only the start of a denial is promised.
        yield re.sub(r"(?<=Permission denied): .*", "", text.decode())


def metric_properties(server):
    """Yields the type of each metric, and the name of each of its labels."""
    text = server.request("GET", "/v1/agent/metrics?format=prometheus")[2].decode()
    yield from re.findall(r"(?m)^# TYPE .*", text)
    for name, labels in re.findall(r"(?m)^(\w+)(\{.*\})", text):
        yield from ("%s{%s}" % (name, label) for label in re.findall(r'[{,](\w+)="', labels))


@each_release
def test_an_upgraded_server_keeps_the_fields_errors_metrics_and_dns_names(release):
    """Both versions serve the same data_dir. The release runs before and after this version, which
    also shows the way back. A property counts if both of its runs have it, because a busy machine
    adds warnings to the responses."""
    settings = {
        "telemetry": {"prometheus_retention_time": "1h", "disable_hostname": True},
        "feature_level_max": release.level,
    }
    with Site(1, settings, release.program(), acl=True) as site:
        server = site.servers[0]
        requests = [("GET", path, None) for path in read_paths(release, write_examples(server))]
        requests += [("PUT", path, body) for path, body in REFUSED_WRITES]
        tokens = {"management": site.token, "powerless": grant(server, ""), "unknown": MISSING_ID}

        def properties(binary):
            restart(server, binary)
            wait_for("autopilot", lambda: server.call("GET", "/v1/operator/autopilot/health"))
            wait_for("gauges", lambda: "consul_patroni_status{scope}" in metric_properties(server))
            found = set(stable_names.dns_forms(server))
            for method, path, body in requests:
                for kind, token in tokens.items():
                    for text in response_properties(server, method, path, body, token):
                        found.add("%s %s with the %s token: %s" % (method, path, kind, text))
            return found | set(metric_properties(server))

        before, upgraded, after = map(properties, (release.program(), BINARY, release.program()))
        assert len(before & after) > 3000
        missing = sorted((before & after) - upgraded)
        assert not missing, "\n".join(missing)
