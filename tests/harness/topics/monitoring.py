"""Runs a real Prometheus against a test site."""
import contextlib
import json
import pathlib
import re
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from typing import Any

from harness.process import Process
from harness.site import Site
from harness.sources import ROOT, blocks


DOCS = pathlib.Path(ROOT, "docs", "how-to")


@contextlib.contextmanager
def prometheus(cluster: Site, directory: pathlib.Path) -> Iterator[Callable[[str], Any]]:
    """Runs Prometheus with the documented configuration, but with one-second intervals and without
    the alerts' `for` delays. Yields a function that runs a query."""
    (directory / "alerts.yml").write_text(
        re.sub(r" +(for|interval): .*\n", "", (DOCS / "alerts.yml").read_text())
    )
    (directory / "prometheus.yml").write_text(
        blocks("how-to/monitoring.md")["prometheus.yml"].replace("10.0.0.", cluster.network)
        + "global: {scrape_interval: 1s, evaluation_interval: 1s}\n"
    )
    with run_prometheus(directory, cluster.network + "90") as send_query:
        yield send_query


@contextlib.contextmanager
def run_prometheus(directory: pathlib.Path, ip: str) -> Iterator[Callable[[str], Any]]:
    """Runs Prometheus with the directory's prometheus.yml. Yields a function that runs a query."""
    address = ip + ":9090"

    def send_query(query: str) -> Any:
        with urllib.request.urlopen(
            "http://%s/api/v1/query?query=%s" % (address, urllib.parse.quote(query)), timeout=30
        ) as response:
            return json.load(response)["data"]["result"]

    command = ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data"]
    command.append("--web.listen-address=" + address)
    with Process("prometheus", command, directory / "prometheus.log", cwd=directory):
        yield send_query
