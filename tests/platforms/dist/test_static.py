"""Tests the statically linked programs. Each server runs in a root directory that has no libraries,
/dev, /proc or /tmp."""
import base64
import pathlib
import shutil
import struct
import urllib.parse

import pytest

from harness import HTTP_PORT, Site, wait_for
from harness.patroni import PatroniCluster
from harness.tls import CertificateAuthority
from harness.topics.drill import drill
from harness.topics.name_server import name_server
from harness.topics.platforms import RHEL_9_BUNDLE, RHEL_10_BUNDLE
from release_files import CPUS, NATIVE, archived, install_program


def confine(server, architecture=NATIVE):
    """Makes the server's data_dir the root directory of its next process."""
    root = pathlib.Path(server.data_dir)
    root.mkdir(exist_ok=True)
    program = " ".join(install_program(architecture, root))
    # The script replaces the usual command, of which it needs only the configuration file.
    script = 'cp "$4" "$0/config.json"; exec env -i %s "$0" %s agent -config-file /config.json'
    server.wrapper = ["sh", "-ec", script % (shutil.which("chroot"), program), root]
    server.extra["data_dir"] = "/data"


def write(server, name, text):
    path = pathlib.Path(server.data_dir, name)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text, encoding="utf-8")


def wait_passing(server, check):
    server.call("PUT", "/v1/agent/check/register", {"Interval": "1s", **check})

    def passing():
        state = server.get_json("/v1/agent/checks")[check["Name"]]
        if state["Status"] != "passing":
            raise ValueError(state["Output"])
        return True

    wait_for("the check to pass", passing, 60)


@pytest.mark.parametrize("architecture", CPUS)
def test_patroni_fails_over_on_servers_that_find_each_other_by_name(architecture):
    cluster = Site()
    cluster.extra = {"retry_join": [server.name for server in cluster.servers]}
    if architecture != NATIVE:
        # Emulated servers are too slow for the shortest Raft timeouts.
        cluster.extra["performance"] = {}
    with name_server(
        cluster, {server.name + ".site.example": server.address for server in cluster.servers}
    ):
        for server in cluster.servers:
            confine(server, architecture)
            write(
                server,
                "etc/resolv.conf",
                pathlib.Path(cluster.dir, "resolv.conf").read_text(encoding="utf-8"),
            )
        with cluster:
            leader = cluster.wait_leader()
            wait_passing(leader, {"Name": "tcp", "TCP": "%s:%d" % (leader.name, HTTP_PORT)})
            wait_passing(
                leader,
                {
                    "Name": "http",
                    "HTTP": "http://%s:%d/v1/status/leader" % (leader.name, HTTP_PORT),
                },
            )
            hosts = [server for server in cluster.servers if server is not leader][:3]
            group = PatroniCluster(cluster, hosts)
            group.start()
            drill(cluster, group, hosts)


@pytest.mark.parametrize("writer, reader", [("amd64", "arm64"), ("arm64", "amd64")])
def test_a_data_directory_and_a_backup_move_to_the_other_architecture(writer, reader):
    cluster = Site(1)
    server = cluster.servers[0]
    confine(server, writer)
    paths = ("/v1/kv/?recurse", "/v1/session/list", "/v1/catalog/service/db")

    def state():
        return [wait_for(path, lambda path=path: server.get_json(path), 60) for path in paths]

    with cluster:
        for number in range(100):
            # Bytes above 127 sort differently if char is signed, as it is on amd64 only.
            server.store(
                "k/" + urllib.parse.quote("zé"[number % 2] + str(number)),
                bytes(range(256)) * number,
            )
        session = server.create_session()
        assert server.put("leader", "pg1", "?acquire=" + session)
        service = {
            "Node": "pg1",
            "Address": "192.0.2.1",
            "Service": {"Service": "db", "Port": 5432, "Tags": ["primary"]},
        }
        server.call("PUT", "/v1/catalog/register", service)
        written = state()
        assert len(written[0]) == 101 and base64.b64decode(written[0][-1]["Value"]) == b"pg1"
        backup = server.request("GET", "/v1/snapshot")[2]
        server.stop()

        confine(server, reader)
        server.start()
        assert state() == written
        # After a crash too, the server reads the whole log.
        server.kill()
        server.start()
        assert state() == written

    # Only another site gets the backup's sessions and locks.
    cluster = Site(1)
    server = cluster.servers[0]
    confine(server, reader)
    with cluster:
        assert server.request("PUT", "/v1/snapshot", backup)[0] == 200
        # The indexes of restored keys depend on the site's log.
        indexes = {"CreateIndex": 0, "ModifyIndex": 0}
        assert [key | indexes for key in state()[0]] == [key | indexes for key in written[0]]


def test_the_arm64_program_can_be_loaded_into_pages_of_64_kib():
    """RHEL 8 has such pages on arm64, and its kernel rejects a program with less alignment."""
    program = archived("arm64", "proconsul")
    (offset,) = struct.unpack_from("<Q", program, 32)  # e_phoff
    size, count = struct.unpack_from("<HH", program, 54)  # e_phentsize and e_phnum
    headers = [struct.unpack_from("<I44xQ", program, offset + i * size) for i in range(count)]
    assert {alignment for kind, alignment in headers if kind == 1} == {65536}  # PT_LOAD


@pytest.mark.parametrize("bundle", [RHEL_9_BUNDLE, RHEL_10_BUNDLE], ids=["RHEL 9", "RHEL 10"])
def test_the_program_uses_the_files_of_rhel_and_loads_no_modules(tmp_path, bundle):
    files = CertificateAuthority(tmp_path).files("server")
    cluster = Site(1, prepare=confine)
    server = cluster.servers[0]
    cluster.extra = {
        "cert_file": "/cert.pem",
        "key_file": "/key.pem",
        "ports": {**server.ports, "https": 8501},
        "addresses": {"http": server.address + " unix:///http.sock"},
        "unix_sockets": {"group": "postgres"},
    }
    for path, key in (
        ("cert.pem", "cert_file"),
        ("key.pem", "key_file"),
        (bundle, "ca_file"),
    ):
        write(server, path, pathlib.Path(files[key]).read_text(encoding="utf-8"))
    # An attempt to load either of these missing modules makes the start fail.
    write(server, "etc/nsswitch.conf", "group: sss [UNAVAIL=return] files\n")
    write(
        server,
        "usr/lib/ssl/openssl.cnf",
        "config_diagnostics = 1\nopenssl_conf = init\n[init]\nproviders = providers\n"
        "[providers]\nfips = fips\n[fips]\nactivate = 1\n",
    )
    write(server, "etc/group", "postgres:x:26:\n")
    with cluster:
        assert pathlib.Path(server.data_dir, "http.sock").stat().st_gid == 26
        wait_passing(
            server,
            {
                "Name": "https",
                "HTTP": "https://%s:8501/v1/status/leader" % server.address,
                "TLSServerName": "localhost",
            },
        )
