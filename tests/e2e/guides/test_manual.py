"""Builds the manual with MkDocs, searches it, and reads it in a browser."""
import html
import json
import pathlib
import re
import shutil
import subprocess
import sys

import pytest
import yaml

from harness import ROOT
from harness.topics.browser import check_in_browser

CONFIG = pathlib.Path(ROOT, "server", "package", "manual", "mkdocs.yml")
DOCS = pathlib.Path(ROOT, "docs")
# What operators ask, and how the location of a good first result begins.
REPORTED_QUESTIONS = {
    "uninstall": "how-to/install.html#uninstall",
    "ACL not found": "runbooks/patroni-denied",
    "log level": "reference/configuration.html#log-level",
    "change ip address": "how-to/deploy.html#change-a-hosts-ip-address",
}
QUESTIONS = {
    "which ports to open in the firewall": "how-to/deploy.html#firewall-ports",
    "restore a backup": "how-to/backup",
    "rotate gossip key": "how-to/security.html#(the-gossip-key|change-the-key)",
    "split brain": "runbooks/former-primary",
    "lost quorum": "runbooks/(no-leader|majority-lost)",
    "certificate expired": "how-to/certificates|runbooks/certificate",
    "how do I add a server": "how-to/servers.html#add-a-server",
    "rollback upgrade": "how-to/upgrade.html#roll-back",
    "disk full": "how-to/servers.html#full-disks|runbooks/disk-full",
    "why did patroni fail over": "how-to/explain-failover|runbooks/failover",
    "lost management token": "how-to/security.html#a-lost-management-token",
    "grafana dashboard": "how-to/monitoring",
    "NXDOMAIN": "runbooks/name-missing",
    "jdbc connection string": "how-to/(applications|drivers)",
    "migrating from consul": "how-to/migration",
    "run in docker": "how-to/container",
    "enable tls": "how-to/by-hand.html#enable-tls",
    "reboot a database host": "how-to/servers.html#reboot-a-host",
}


def build(config, directory):
    command = [sys.executable, "-B", "-m", "mkdocs", "build", "-f", config, "-d", directory]
    return subprocess.run(command, capture_output=True, text=True, timeout=600, check=False)


def build_pages(directory, pages):
    """Builds {name: Markdown} in directory/html. The navigation lists only README.md. Each page
    gets the heading to which the footer links."""
    shutil.copytree(CONFIG.parent, directory, dirs_exist_ok=True)
    config = {**yaml.safe_load(CONFIG.read_text()), "docs_dir": "pages", "nav": ["README.md"]}
    (directory / CONFIG.name).write_text(yaml.safe_dump(config))
    (directory / "pages").mkdir()
    for name, text in pages.items():
        (directory / "pages" / name).write_text(text + "\n## Search this manual\n")
    return build(directory / CONFIG.name, directory / "html")


@pytest.fixture(name="manual", scope="module")
def build_manual(tmp_path_factory):
    directory = tmp_path_factory.mktemp("manual")
    result = build(CONFIG, directory)
    assert result.returncode == 0, result.stderr
    return directory


def test_a_browser_searches_the_manual_without_a_network(manual):
    check_in_browser(manual)


def misses(manual, expected):
    """Takes {query: pattern}. Returns the queries whose first result does not match, with it."""
    command = ["node", pathlib.Path(__file__).with_name("search.js"), manual]
    output = subprocess.check_output(
        command, input=json.dumps(list(expected)).encode(), timeout=600
    )
    found = dict(zip(expected, json.loads(output), strict=True))
    return {query: one for query, one in found.items() if not re.match(expected[query], one)}


def remedies_of_findings():
    """Returns {code: location}, which is the finding's runbook, or else its own paragraph."""
    page = (DOCS / "reference/doctor.md").read_text(encoding="utf-8")
    remedies = {}
    for code, paragraph in re.findall(r"### `(.+)`\n\n(.*)", page):
        remedies[code] = "reference/doctor.html#%s$" % code
        if runbook := re.search(r"Runbook: \[(.+?)\]", paragraph):
            remedies[code] = "runbooks/%s.html" % runbook[1]
    return remedies


def remedies_of_alerts():
    page = (DOCS / "reference/metrics.md").read_text(encoding="utf-8")
    rows = re.findall(r"(?m)^\| \[`(Proconsul\w+)`\]\(\.\./(\S+)\)", page)
    return {name: link.replace(".md", ".html") for name, link in rows}


def error_texts(manual):
    """Returns {text: location} for the code in the runbooks and among the rare messages that reads
    like a sentence."""
    texts = {}
    for path in [*sorted(manual.glob("runbooks/*.html")), manual / "reference/messages.html"]:
        page = html.unescape(path.read_text(encoding="utf-8"))
        for code in re.findall(r"<code>([^<=:(/]+ [^<=:(/]+)</code>", page):
            if not re.match(r"proconsul |patronictl |systemctl |.*(^| )-", code):
                texts.setdefault(" ".join(code.split()), str(path.relative_to(manual)))
    return texts


def test_a_search_for_a_finding_an_alert_or_an_error_leads_to_its_remedy(manual):
    findings = remedies_of_findings()
    alerts = remedies_of_alerts()
    errors = error_texts(manual)
    assert "no-leader" in findings and "ProconsulDown" in alerts and "ACL not found" in errors
    pasted = {"[ERROR] agent: failed: -x (%s)" % text: remedy for text, remedy in errors.items()}
    assert misses(manual, findings | alerts | errors | pasted) == {}


def test_a_search_finds_what_operators_ask_for(manual):
    missed = misses(manual, REPORTED_QUESTIONS | QUESTIONS)
    assert not missed.keys() & REPORTED_QUESTIONS.keys(), missed
    # A new section may change a close result, which need not make the search worse.
    assert len(missed) <= 5, missed


def test_the_internals_are_built_but_neither_listed_nor_searched(manual):
    assert (manual / "internals/architecture.html").is_file()
    front_page = (manual / "index.html").read_text(encoding="utf-8")
    assert re.findall(r'href="(internals/[^"]*)', front_page) == ["internals/index.html"]
    index = json.loads((manual / "search/search_index.json").read_bytes())
    directories = {entry["location"].partition("/")[0] for entry in index["docs"]}
    assert "reference" in directories and "internals" not in directories


def test_the_manual_has_its_licenses_and_no_symbolic_links(manual):
    assert not [path for path in manual.rglob("*") if path.is_symlink()]
    notices = (manual / "notices.txt").read_text(encoding="utf-8")
    assert "Permission is hereby granted" in notices and "Apache License" in notices


def test_a_named_block_stays_inside_its_step(tmp_path):
    text = "# A `-b` c\n\n1. Run:\n\n   ```sh my-name\n   # x\n   ```\n\n2. [Repeat](#a--b-c).\n"
    result = build_pages(tmp_path, {"README.md": text})
    assert result.returncode == 0, result.stderr
    page = (tmp_path / "html/index.html").read_text(encoding="utf-8")
    first, second = re.findall(r"(?s)<li>(.*?)</li>", re.search(r"(?s)<ol>.*?</ol>", page)[0])
    assert "<pre>" in first and "# x" in first and "Repeat" in second
    assert "my-name" not in page


@pytest.mark.parametrize(
    "pages, error",
    [
        ({"README.md": "[a](gone.md)"}, "gone.html, which is not in the manual"),
        ({"README.md": "[a](../hooks.py)"}, "hooks.py, which is not in the manual"),
        ({"README.md": "[a](README.md#gone)"}, "#gone, but there is no such heading"),
        ({"README.md": "![a](https://example.com/a.png)"}, "a.png from the network"),
        ({"README.md": "", "new.md": ""}, "new.md is missing from the navigation"),
    ],
)
def test_a_mistake_fails_the_build(tmp_path, pages, error):
    result = build_pages(tmp_path, pages)
    assert result.returncode != 0 and error in result.stderr
