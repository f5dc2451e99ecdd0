"""Tests that a failed step of maintenance causes no further harm. The tests replace the programs
that the step calls, because a real site cannot be made to fail at these exact moments."""
import os
from unittest import mock

import pytest

from harness import run_program
from harness.topics.guides import guide
from harness.topics.role import ROLE, role_imports

pytestmark = pytest.mark.default


def test_a_failed_pg_upgrade_does_not_start_the_empty_cluster(tmp_path):
    """An operator's shell continues after an error. Patroni would accept the empty cluster, because
    its identifier has been published."""
    for name in ("patroni", "new"):
        (tmp_path / name).mkdir()
    programs = "runuser() { false; }; find() { :; }; systemctl() { echo started; }\n"
    script = programs + guide("maintenance", "upgrade-primary")
    done = run_program(["sh", "-c", script], cwd=tmp_path, check=False)
    assert done.returncode != 0 and "started" not in done.stdout
    assert sorted(os.listdir(tmp_path)) == ["new", "patroni"]


@pytest.fixture(name="agent")
def load_module():
    """Returns the globals of the role's module proconsul_agent, cut off from this machine."""
    with role_imports() as load:
        names = vars(load(ROLE + "/library/proconsul_agent.py"))
    for name in ("", "_change", "_program", "_socket"):
        names["proconsul" + name] = mock.MagicMock()
    names["proconsul"].last_messages.return_value = ""
    names["launch"], names["supervise"] = mock.Mock(), mock.Mock()
    return names


@pytest.mark.parametrize(
    "host, healthy, restarts",
    [("a", "abc", 2), ("a", "ab", 1), ("new", "ab", 1), ("a", None, 2), ("client", "a", 2)],
    ids=["spare server", "needed server", "renamed server", "no leader", "client agent"],
)
def test_the_undo_of_a_restart_keeps_the_quorum(agent, host, healthy, restarts):
    """The check of the connections also fails if another server dies during it."""
    if healthy is None:
        agent["proconsul"].get.side_effect = agent["NotReady"]("no leader")
    else:
        servers = [
            {"Name": name, "ID": name, "Voter": True, "Healthy": name in healthy} for name in "abc"
        ]
        agent["proconsul"].get.return_value = {"Servers": servers, "Config": {"NodeID": "a"}}
    files = {} if host == "client" else {"server.hcl": ""}
    module, connections = mock.Mock(params={"name": host, "files": files}), mock.Mock()
    connections.check.side_effect = agent["Failure"]("c (host-silent)")
    attempt = agent["Attempt"](module, None, connections)
    with pytest.raises(agent["Failure"], match="The previous files .*are restored"):
        attempt.run()
    assert agent["launch"].call_count == restarts
    agent["proconsul_change"].write.assert_called_with(attempt.previous_files)


def test_the_check_of_connections_fails_if_a_starved_server_has_missed_reports(agent):
    module = mock.Mock(params={"name": "db1", "files": {}, "timeout": 0})
    finding = {"Code": "incomplete", "Nodes": ["server-1"], "Summary": "paused too often"}
    results = [{"Findings": []}, {"Findings": [finding]}]
    connections = agent["Connections"]
    with mock.patch.object(connections.check.__globals__["proconsul"], "get", side_effect=results):
        with pytest.raises(agent["Failure"], match="paused too often"):
            connections(module).check()
