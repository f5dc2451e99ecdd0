"""Causes each fault on a generated site, follows its runbook, and checks that the site recovers.

`-k disk-full` selects a runbook or a fault. RECORD=1 writes the commands' output into the pages.
The tests mostly wait, so they run at once on several sites, whose number is in SITES."""
import concurrent.futures
import os
import queue
import re

import pytest

from harness.topics.runbook_faults import FAULTS
from harness.topics.runbook_site import RunbookSite
from harness.topics.runbooks import DIRECTORY, Reader, commands_in, faults_of

pytestmark = pytest.mark.default

HEADINGS = ["Symptom", "Impact", "Confirm", "Repair", "Check"]


@pytest.mark.parametrize("path", sorted(DIRECTORY.glob("*.md")), ids=lambda path: path.stem)
def test_a_runbook_has_the_headings_and_only_blocks_that_run(path):
    page, faults = path.read_text(), faults_of(path.stem)
    commands = commands_in(page)
    assert re.findall(r"(?m)^## (.*)", page) == HEADINGS
    assert page.count("```") == 2 * page.count("```console")
    assert faults and {command.fault for command in commands} <= {"", *faults}
    for fault in faults:
        assert {one.section for one in commands if one.fault in ("", fault)} == set(HEADINGS[2:])
    shown = "".join(one.output for one in commands if one.section == "Confirm")
    for sign in FAULTS[faults[0]].signs:
        assert re.search(sign.replace(" ", r"\s+"), shown), "record the output again"


def follow(site, name):
    FAULTS[name].cause(site)
    reader = Reader(site, name)
    reader.confirm()
    reader.repair()
    site.wait_healthy()
    reader.check()
    assert site.harm() == []
    if os.environ.get("RECORD"):
        reader.record()
    site.reset()


@pytest.fixture(name="results", scope="module")
def follow_selected_runbooks(request):
    """Returns a future for each selected fault. A site is not used again after a failure."""
    idle = queue.SimpleQueue()

    def run(name):
        try:
            site, is_new = idle.get_nowait(), False
        except queue.Empty:
            site, is_new = RunbookSite(), True
        try:
            if is_new:
                site.start()
            follow(site, name)
        except BaseException:
            site.close(failed=True)
            raise
        idle.put(site)

    items = [item for item in request.session.items if item.module is request.module]
    names = [item.callspec.params["fault"] for item in items if "results" in item.fixturenames]
    with concurrent.futures.ThreadPoolExecutor(int(os.environ.get("SITES", 3))) as pool:
        futures = {name: pool.submit(run, name) for name in names}
        yield futures
        concurrent.futures.wait([future for future in futures.values() if not future.cancel()])
        while not idle.empty():
            idle.get().close()


@pytest.mark.deep
@pytest.mark.parametrize("fault", FAULTS, ids=lambda name: FAULTS[name].runbook + ":" + name)
def test_the_site_recovers(results, fault):
    results[fault].result()
