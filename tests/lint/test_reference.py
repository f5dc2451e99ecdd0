"""Compares the reference with the built program, and tests that check_docs.py notices when the
reference and the sources differ."""

import json
import os
import re
import subprocess

import pytest

import check_docs
from check_docs import (
    ALERT_RULES,
    ARCHITECTURE_PAGE,
    FINDINGS_PAGE,
    INDEX_PAGE,
    INTERNALS_INDEX_PAGE,
    LIMITS_PAGE,
    METRICS_PAGE,
    SETTINGS_PAGE,
)
from harness import BINARY, Site
from harness.topics.manual import commands, help_of

pytestmark = pytest.mark.default

COMMANDS_PAGE = "docs/reference/commands.md"


def output_of(*arguments):
    result = subprocess.run([BINARY, *arguments], capture_output=True, text=True, timeout=60)
    return result.stdout + result.stderr


def test_every_command_is_listed():
    rows = [("`%s`" % name, purpose) for name, purpose in commands().items()]
    write, command = bool(os.environ.get("RECORD")), "RECORD=1 pytest tests/lint/test_reference.py"
    header = ("Command", "Purpose")
    problems = check_docs.check_table(COMMANDS_PAGE, "commands", header, rows, write, command)
    assert list(problems) == []


def test_every_command_has_an_example():
    without_example = [name for name in commands() if "\n  $ " not in help_of(name)]
    assert without_example == ["exec", "login", "logout"]


def test_the_program_knows_every_listed_setting(tmp_path):
    keys = [setting.key for setting in check_docs.settings()]
    invented = ["check.invented", "limits.invented", "service.invented"]
    for number, key in enumerate(keys + invented):
        value = ""  # A wrong type causes a different error than an unknown key.
        # The last dot of telemetry.disable_compat_1.9 is part of the name.
        for name in reversed(re.split(r"\.(?!\d)", key)):
            value = {name: value}
        (tmp_path / ("%d.json" % number)).write_text(json.dumps(value))
    output = output_of("validate", tmp_path)
    assert sorted(re.findall(r"invalid config key (\S+)", output)) == invented, output


def test_every_metric_of_a_running_server_is_listed():
    section = check_docs.section_of(METRICS_PAGE, "## All metrics")
    names = "|".join(re.findall(r"^\| `([^`{]+)", section, re.M))
    listed = re.sub(r"<\w+>", ".+", re.sub(r"[.-]", "_", names))
    telemetry = {"prometheus_retention_time": "1m", "disable_hostname": True}
    with Site(size=1, extra={"telemetry": telemetry}) as cluster:
        page = cluster.wait_leader().request("GET", "/v1/agent/metrics?format=prometheus")[2]
    reported = re.findall(r"^# TYPE (?:consul_)?(\S+)", page.decode(), re.M)
    assert "raft_term" in reported
    assert [name for name in reported if not re.fullmatch(listed, name)] == []


def problems_after(monkeypatch, check, path, pattern, replacement):
    """Returns what `check` reports if the first match of `pattern` in a file is replaced."""
    read = check_docs.read
    assert list(check()) == []
    text, count = re.subn(pattern, replacement, read(path), count=1)
    assert count == 1
    monkeypatch.setattr(check_docs, "read", lambda name: text if name == path else read(name))
    return "\n".join(check())


FINDINGS_TABLE = "server/diagnostics/doctor/doctor_findings.c"
RUNBOOK_TABLE = "server/diagnostics/runbook/runbook.c"
# A check, one of the files that it compares, and a name in that file whose line the tests change.
ENTRIES = [
    (check_docs.check_settings, SETTINGS_PAGE, "ports.https"),
    (check_docs.check_settings, check_docs.DIFFERENCES_PAGE, "audit.enabled"),
    (check_docs.check_settings, "server/config/config_keys.c", "alt_domain"),
    (check_docs.check_metrics, METRICS_PAGE, "raft.term"),
    (check_docs.check_metrics, METRICS_PAGE, "net.packet_loss"),
    (check_docs.check_metrics, "server/base/metrics_table.h", "raft.term"),
    (check_docs.check_metrics, "server/daemon/daemon_loss.c", "net.packet_loss"),
    (check_docs.check_metrics, "server/daemon/server/wan_routes.c", "wan.datacenter.requests"),
    (check_docs.check_findings, FINDINGS_PAGE, "dns-ttl"),
    (check_docs.check_alerts, METRICS_PAGE, "ProconsulDown"),
]


@pytest.mark.system
@pytest.mark.parametrize("check, path, name", ENTRIES)
def test_a_missing_entry_is_reported(monkeypatch, check, path, name):
    assert name in problems_after(monkeypatch, check, path, r'\n.*[`"]%s\b.*' % name, "")


@pytest.mark.system
@pytest.mark.parametrize("check, path, name", ENTRIES)
def test_an_additional_entry_is_reported(monkeypatch, check, path, name):
    line = r'(\n.*[`"])%s\b(.*)' % name
    assert "invented" in problems_after(monkeypatch, check, path, line, r"\1invented\2\g<0>")


@pytest.mark.system
@pytest.mark.parametrize(
    "check, path, pattern, replacement, message",
    [
        (check_docs.check_alerts, ALERT_RULES, "ProconsulDown", "Invented", "Invented"),
        (check_docs.check_alerts, ALERT_RULES, r" +page: .*\n", "", "does not link to a remedy"),
        (check_docs.check_alerts, ALERT_RULES, r"(page: .*)#.*", r"\1", "does not link"),
        (check_docs.check_alerts, ALERT_RULES, r"(page: .*#).*", r"\1gone", "no heading #gone"),
        (check_docs.check_findings, FINDINGS_TABLE, '"dns-ttl"', '"invented"', "invented"),
        (check_docs.check_findings, FINDINGS_TABLE, "Check NTP", "Invented", "Invented"),
        (check_docs.check_findings, RUNBOOK_TABLE, '"disk-slow"', '"gone"', "not report gone"),
        (check_docs.check_findings, check_docs.REASONS_TABLE, '"replica-down"', '"gone"', "gone"),
        (check_docs.check_settings, SETTINGS_PAGE, "`takeover`", "`invented`", "does not have"),
        (check_docs.check_settings, SETTINGS_PAGE, "A file for the [^|]*", "", "no meaning"),
        (check_docs.check_settings, SETTINGS_PAGE, '`"dc1"`', "", "no default for `datacenter`"),
        (check_docs.check_settings, SETTINGS_PAGE, r"\| yes \|", "| |", "out of date"),
        (check_docs.check_settings, check_docs.KEYS_SOURCE, "= 16384", "= 999", "| 999 |"),
        (check_docs.check_settings, check_docs.FIELDS_PAGE, "`Notes`", "", "describe check.notes"),
        (check_docs.check_metrics, "server/daemon/daemon_loss.c", '"net[^"]*"', "x", "computes"),
        (check_docs.check_index, INTERNALS_INDEX_PAGE, r"- \[Formats.*\n", "", "formats.md"),
        (check_docs.check_index, INDEX_PAGE, r"- \[Try it.*\n", "", "list docs/tutorial/get"),
        (check_docs.check_index, INDEX_PAGE, r"- \[Try it.*\n", r"\g<0>\g<0>", "more than once"),
        (check_docs.check_index, check_docs.INCIDENT_PAGE, "/paused.md", "", "does not list"),
        (check_docs.check_diagrams, "docs/images/site.dot", "db-11", "db-1", "site.svg is out of"),
        (check_docs.check_limits, LIMITS_PAGE, r"4096(?= \| `AGENT)", "4095", "code says 4096"),
        (check_docs.check_figures, LIMITS_PAGE, "last 24 MiB", "last 25 MiB", "shown as 25 MiB"),
        (check_docs.check_figures, LIMITS_PAGE, "last 24 MiB", "last 24 KiB", "shown as 24 KiB"),
        (check_docs.check_figures, LIMITS_PAGE, "last 24 MiB", "last bit", "no longer says"),
        (check_docs.check_figures, SETTINGS_PAGE, '"2m"', '"2s"', "code says 120000"),
        (check_docs.check_tokens, FINDINGS_TABLE, "Check NTP", 'Run a -to" "ken=x', "'-token='"),
        (check_docs.check_old_versions, LIMITS_PAGE, "^", "Since 1.1.0. ", "names version 1.1.0"),
        (check_docs.check_architecture, ARCHITECTURE_PAGE, "`kv_lock`", "`kv_gone`", "kv_gone is"),
        (check_docs.check_architecture, ARCHITECTURE_PAGE, "_GUARDED`", "_GONE`", "_GONE is"),
        (check_docs.check_architecture, ARCHITECTURE_PAGE, "`cli/site`", "`cli/gone`", "gone is"),
        (check_docs.check_architecture, ARCHITECTURE_PAGE, "`site/`", "`cli/`", "e2e/cli/ does"),
    ],
)
def test_a_wrong_entry_is_reported(monkeypatch, check, path, pattern, replacement, message):
    assert message in problems_after(monkeypatch, check, path, pattern, replacement)


@pytest.mark.system
@pytest.mark.parametrize(
    "command",
    [
        'curl -H "X-Consul-Token: $secret" $url',
        'curl -H "Authorization: Bearer SECRET" $url',
        "curl --oauth2-bearer SECRET $url",
        'curl "$url?raw&token=SECRET"',
        'curl -H "$name: $(cat operator.token)" $url',
        "proconsul members -token SECRET",
        "proconsul acl token create -secret=SECRET",
        "proconsul acl set-agent-token dns SECRET",
        "env CONSUL_HTTP_TOKEN=SECRET proconsul members",
    ],
)
def test_a_token_in_the_arguments_is_reported(monkeypatch, command):
    problems = problems_after(monkeypatch, check_docs.check_tokens, "README.md", "^", command)
    assert "README.md passes a token" in problems


def test_a_new_page_must_be_in_the_index(monkeypatch):
    page = "docs/how-to/invented" + ".md"  # In one piece, this path would have to exist.
    files = [*check_docs.project_files(), page]
    monkeypatch.setattr(check_docs, "project_files", lambda: files)
    assert list(check_docs.check_index()) == ["%s does not list %s" % (INDEX_PAGE, page)]


def test_a_row_of_an_unexpected_form_is_not_skipped(monkeypatch):
    path = "server/config/config_keys.c"
    with pytest.raises(ValueError, match="cannot parse"):
        problems_after(monkeypatch, check_docs.check_settings, path, '"alt_domain"', "ALT_DOMAIN")
