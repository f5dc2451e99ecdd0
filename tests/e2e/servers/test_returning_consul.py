"""Tests what happens if configuration management puts Consul back on a server's host."""
import pathlib
import re

from harness import BINARY, CONSUL, Site, wait_for
from harness.topics.peers import needs_consul


def is_intact(server):
    return server.request("GET", "/v1/kv/k?raw")[2] == b"v"


def follow_the_advice(server):
    """Starts Proconsul, and moves the files that it names when it refuses to start."""
    server.start()
    server.process.wait_exit(1)
    message = server.log().split("---- started")[-1]
    assert "do not empty the directory" in message and "granted locks" in message
    for name in re.findall(r"raft/[\w.]+", message):
        path = pathlib.Path(server.data_dir, name)
        if path.exists():
            path.rename(pathlib.Path(server.site.dir, path.name))
    server.start()
    wait_for("the data", lambda: is_intact(server))
    assert pathlib.Path(server.data_dir, "mdb").exists()


def test_a_server_names_consuls_files_and_starts_without_them():
    with Site(1) as site:
        server = site.servers[0]
        server.store("k", "v")
        server.stop()
        pathlib.Path(server.data_dir, "raft/raft.db").touch()
        follow_the_advice(server)


@needs_consul
def test_consul_is_kept_out_and_does_no_harm_if_it_runs_anyway():
    with Site(1) as site:
        server = site.servers[0]
        server.store("k", "v")
        server.stop()
        server.binary = CONSUL
        server.start()
        server.process.wait_exit(1)
        assert "Consul will refuse to boot" in server.log()

        pathlib.Path(server.data_dir, "mdb").unlink()
        server.start()
        server.store("k", "written by Consul")
        server.kill()
        server.binary = BINARY
        follow_the_advice(server)


@needs_consul
def test_consuls_client_agent_can_use_the_directory_of_a_former_server():
    with Site(1) as site:
        server = site.servers[0]
        server.stop()
        server.binary, server.is_server = CONSUL, False
        server.start()
        wait_for("Consul's agent", lambda: server.get_json("/v1/agent/self"))
        server.kill()
