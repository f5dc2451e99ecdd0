"""Tests client agents on machines with a faulty disk or too little CPU time."""
import json
import pathlib
import subprocess
import time

import pytest

from harness import PATIENT, Site, wait_for
from harness.tls import GOSSIP_KEY
from harness.topics.doctor import findings, finds
from harness.topics.storage import SmallDisk


@pytest.fixture(name="agent")
def start_agent():
    with Site(1, {**PATIENT, "encrypt": GOSSIP_KEY}) as cluster:
        agent = cluster.start_agent()
        yield agent


def restart(agent):
    agent.kill()
    agent.start()
    wait_for("the agent", lambda: agent.put("key", "value"), 60)


def test_a_registration_is_saved_once_a_read_only_disk_is_repaired(agent):
    agent.extra = {"node_id": agent.get_json("/v1/agent/self")["Config"]["NodeID"]}
    with SmallDisk(agent, "", 2) as disk:
        subprocess.run(["mount", "-o", "remount,ro", disk.path], check=True)
        restart(agent)
        for role in ("replica", "primary"):
            service = json.dumps({"Name": "pg", "Tags": [role]})
            assert agent.request("PUT", "/v1/agent/service/register", service)[0] == 500
        assert "Read-only" in finds(agent, "host-file", exactly=False)["host-file"]["Advice"]
        subprocess.run(["mount", "-o", "remount,rw", disk.path], check=True)
        wait_for("the files", lambda: "host-file" not in findings(agent), 60)
        restart(agent)
        assert agent.get_json("/v1/agent/services")["pg"]["Tags"] == ["primary"]


def test_damaged_files_stop_an_agent_only_if_it_would_lose_its_encryption(agent):
    data = pathlib.Path(agent.data_dir)
    wait_for("the keyring", (data / "serf/local.keyring").exists, 60)
    agent.stop()
    for path in filter(pathlib.Path.is_file, data.rglob("*")):
        path.write_bytes(b"\xff" * 20)
    restart(agent)
    assert "local.keyring" in finds(agent, "host-file", exactly=False)["host-file"]["Advice"]

    agent.kill()
    del agent.site.extra["encrypt"]
    agent.start()
    agent.process.wait_exit(1)
    assert "cannot read the gossip keys" in agent.log()


def test_doctor_reports_a_host_that_is_paused_again_and_again(agent):
    server = agent.site.servers[0]
    if "host-starved" in findings(server, omitted=()):  # A busy machine may really have stalled.
        assert any("the event loop stalled" in host.log() for host in (server, agent))
    for _ in range(7):
        server.pause()
        time.sleep(1)
        server.resume()
        assert server.put("key", "value")
    assert server.name in finds(server, "host-starved", exactly=False)["host-starved"]["Summary"]
