"""Finds the page at which a reader begins, by asking the program as troubleshooting.md advises."""
import json
import pathlib
import re
import time

import yaml

from harness.sources import ROOT
from harness.topics.doctor import OF_LOAD
from harness.topics.runbook_faults import Fault
from harness.topics.runbook_site import RunbookSite
from harness.waiting import wait_for

# A source counts only while all earlier ones name no page.
SOURCES = ("status", "alert", "doctor", "index")
INDEX = pathlib.Path(ROOT, "docs/how-to/troubleshooting.md")
RULES = pathlib.Path(ROOT, "docs/how-to/alerts.yml")
# The signs of a fault appear one after another, and no person reacts sooner than this.
STEADY_S = 10
# The index applies when the program has reported nothing for this long.
SILENT_S = 30
# These alerts last for 15 minutes, so they can stem from an earlier fault on the same site.
PAST_EVENTS = ("ProconsulPatroniFailover", "ProconsulPatroniRestart")
PROMETHEUS = "curl -s 127.0.0.1:9090/api/v1/"


def page_in(text: str) -> str:
    """Returns the name of the first page to which a command's output refers, or ""."""
    found = re.search(r"proconsul\s+runbook\s+([\w-]+)", text)
    return found[1] if found else ""


def start_prometheus(site: RunbookSite) -> None:
    config = yaml.safe_load(site.run("admin", "cat site/prometheus.yml"))
    config["global"] = {"evaluation_interval": "3s"}
    config["scrape_configs"][0]["scrape_interval"] = "3s"
    site.run("admin", "cat >/etc/prometheus/prometheus.yml", stdin=yaml.safe_dump(config))
    site.run(
        "admin",
        """cat >/etc/prometheus/alerts.yml; cp site/ca.pem site/monitoring.token /etc/prometheus
        systemd-run --unit=alerts prometheus --storage.tsdb.path=$(mktemp -d)""",
        stdin=RULES.read_text(),
    )
    site.undo.callback(site.run, "admin", "systemctl stop alerts")
    site.wait_output("admin", PROMETHEUS + "query -d 'query=sum(up)'", '"3"')
    # The rules that ran before the first scrape have missed all servers.
    wait_for("current alerts", lambda: page_of_alert(site) != "no-leader", interval=1)


def page_of_alert(site: RunbookSite) -> str:
    """A pending alert counts too, because some fire only after many minutes."""
    alerts = json.loads(site.run("admin", PROMETHEUS + "alerts"))["data"]["alerts"]
    for alert in sorted(alerts, key=lambda one: one["labels"]["severity"] != "critical"):
        if site.is_new or alert["labels"]["alertname"] not in PAST_EVENTS:
            return pathlib.Path(alert["annotations"]["page"]).stem
    return ""


def page_of_doctor(site: RunbookSite, fault: Fault) -> str:
    """Ignores the findings of a busy machine and of an asynchronous or unfenced cluster, unless
    they are the fault."""
    ignored = {*OF_LOAD, "dns-cannot-ask-patroni", "patroni-asynchronous", "patroni-unfenced"}
    options = "".join(" -ignore=" + code for code in ignored - set(fault.signs))
    return page_in(site.manage("db-11", "doctor" + options, check=False))


def page_of_symptom(symptom: str) -> str:
    """Returns the first page in the one entry of the index that has these words."""
    (entry,) = [line for line in INDEX.read_text().splitlines() if symptom in line]
    return str(re.findall(r"runbooks/(\S+?)\.md", entry)[0])


def ask(site: RunbookSite, fault: Fault) -> tuple[str, str] | None:
    questions = {
        "status": lambda: page_in(site.run(fault.host, "proconsul status", check=False)),
        "alert": lambda: page_of_alert(site),
        "doctor": lambda: page_of_doctor(site, fault),
        "index": lambda: page_of_symptom(fault.symptom),
    }
    for source in SOURCES[: SOURCES.index(fault.source) + 1]:
        if page := questions[source]():
            return source, page
    return None


def first_page(site: RunbookSite, fault: Fault) -> tuple[str, str]:
    """Returns a source and the first page that it keeps naming, whether or not that page fits.
    The sources after the fault's own are not asked."""
    if fault.source != "status":
        start_prometheus(site)
    previous, since = None, 0.0

    def steady_page() -> tuple[str, str] | None:
        nonlocal previous, since
        named = ask(site, fault)
        if named is None:
            return None
        if named != previous:
            previous, since = named, time.monotonic()
        seconds = SILENT_S if named[0] == "index" else STEADY_S
        if time.monotonic() - since < seconds:
            raise ValueError("the page keeps changing, and is now %s" % named[1])
        return named

    return wait_for("a page from " + fault.source, steady_page, 240, interval=2)
