"""Tests the certificates that `proconsul site` issues for the databases, and their settings."""
import json
import random
import re
import time

import pytest
import yaml

from harness import BINARY, Site, blocks, run_program, wait_for
from harness.topics.site_files import SERVERS, Directory

CERTIFICATE = "hosts/s1/server-shop.crt"


@pytest.fixture(name="shop")
def create_site(tmp_path):
    shop = Directory(tmp_path)
    shop.run(f"create -server {SERVERS} -database s1,s2 -scope shop -replica-port 5432 -app app")
    return shop


def verifies(shop, *options, ca=None, certificate=None):
    files = {"ca": ca or shop.read("database-ca.pem"), "crt": certificate or shop.read(CERTIFICATE)}
    for name, text in files.items():
        (shop.path.parent / name).write_text(text)
    command = "openssl verify -x509_strict -purpose sslserver -CAfile ca -untrusted crt".split()
    return run_program([*command, *options, "crt"], cwd=shop.path.parent).returncode == 0


def test_a_certificate_has_every_name_that_leads_to_its_member(shop):
    shop.edit("  port =", '  alias = "all"\n  tls_names = ["db.example.com", "fd00::9"]\n  port =')
    shop.write("local/patroni/shop/s1.hcl", 'restapi { connect_address = "api.example.com:8008" }')
    assert CERTIFICATE in shop.run("generate")
    names = "master.shop.service.consul standby-leader.shop.service.dc1.consul s1.node.consul"
    names += " db-replica.service.consul master.all.service.consul db.example.com api.example.com"
    for name in names.split():
        assert verifies(shop, "-verify_hostname", name), name
    for address in ("10.0.0.1", "127.0.0.1", "fd00::9"):
        assert verifies(shop, "-verify_ip", address), address
    for name in ("server.dc1.consul", "master.other.service.consul", "s2.node.consul"):
        assert not verifies(shop, "-verify_hostname", name), name
    assert not verifies(shop, "-verify_ip", "10.0.0.2")
    assert not verifies(shop, ca=shop.read("ca.pem"))
    for seconds in (-3600, 7299 * 86400):
        assert verifies(shop, "-attime", str(int(time.time()) + seconds))
    assert "No host has changed files" in shop.run("generate")


def test_only_its_member_has_a_key(shop):
    secrets = json.loads(shop.read("secrets.json"))
    for key, owners in (
        (secrets["database_ca"]["key"], []),
        (secrets["certificates"]["shop/s1"]["key"], ["s1"]),
    ):
        assert [
            one.parent.name for one in shop.path.glob("hosts/*/*") if key in one.read_text()
        ] == owners
    description = re.sub(r"(?m)^  (services|replica_ports) .*\n", "", shop.read("description.hcl"))
    shop.write("description.hcl", description.replace('["s1", "s2"]', '["s2"]'))
    shop.run("generate")
    assert set(json.loads(shop.read("secrets.json"))["certificates"]) == {"shop/s2"}


def test_all_files_since_the_last_finish_accept_each_other(shop):
    """A host can miss several rotations. The finish must reach all hosts before the next one."""
    dice, stolen = random.Random(1), shop.read(CERTIFICATE)
    assert "No rotation is in progress" in shop.refuse("rotate certificates -finish")
    assert "only to" in shop.refuse("rotate tokens -finish")
    for _ in range(2):
        versions = [(shop.read("database-ca.pem"), shop.read(CERTIFICATE))]
        for _ in range(dice.randint(1, 3)):
            assert "-finish" in shop.run("rotate certificates")
            versions.append((shop.read("database-ca.pem"), shop.read(CERTIFICATE)))
        assert all(
            verifies(shop, ca=ca, certificate=one) for ca, _ in versions for _, one in versions
        )
        shop.run("rotate certificates -finish")
        ca, certificate = versions[-1]
        assert verifies(shop, ca=ca) and verifies(shop, certificate=certificate)
        assert not verifies(shop, certificate=stolen)


def test_a_second_datacenter_takes_over_the_ca_as_its_guide_says(shop):
    guide = blocks("how-to/standby-datacenter.md")
    for block in (guide["second-site"], "proconsul site rotate certificates\n" + guide["copy-ca"]):
        script = 'proconsul() { "%s" "$@"; }\n%s' % (BINARY, block)
        run_program(["sh", "-ec", script], cwd=shop.path.parent, check=True)
        assert shop.read("../site2/database-ca.pem") == shop.read("database-ca.pem")
        certificate = shop.read("../site2/hosts/db-21/server-patroni.crt")
        name = "master.patroni.service.dc2.consul"
        assert verifies(shop, "-verify_hostname", name, certificate=certificate)


@pytest.mark.parametrize(
    "name, old, new, message",
    [
        ("description.hcl", "  port =", '  tls_names = ["a,b"]\n  port =', '"a,b" from tls_names'),
        ("secrets.json", '"database_ca"', '"lost"', "Restore it from a backup"),
        ("secrets.json", "EC PRIVATE KEY-----\\n", "EC PRIVATE KEY-----\\n!", "damaged"),
        ("secrets.json", '"certificates"', '"certificates": 1, "other"', "invalid"),
        ("local/patroni/shop.hcl", "", 'postgresql { parameters { ssl = "off" } }', 'tls = "off"'),
    ],
)
def test_whatever_would_stop_the_replication_is_refused(shop, name, old, new, message):
    if old:
        shop.edit(old, new, name)
    else:
        shop.write(name, new)
    assert message in shop.refuse("generate")


def test_a_running_cluster_passes_the_stage_offered(shop):
    shop.edit('tls = "required"', 'tls = "off"')
    shop.run("generate")
    assert not [*shop.path.rglob("*.crt"), *shop.path.rglob("database-ca.pem")]
    assert "check_ca_file" not in shop.read("site.hcl")
    shop.edit('tls = "off"', 'tls = "required"')
    assert 'First set tls = "offered"' in shop.refuse("generate")
    shop.edit('tls = "required"', 'tls = "offered"')
    output = shop.run("generate")
    assert "restart" not in output and "Upgrade each host before" in output
    assert "Upgrade" not in shop.run("generate")
    assert "verify-full" not in shop.read("hosts/s1/config-shop.yml")
    assert "server_tls_sslmode = prefer" in shop.read("hosts/app/pgbouncer.ini")
    assert "http://127.0.0.1:8008/replica" in shop.read("hosts/s1/replica-ports.hcl")


def test_pgbouncer_verifies_unless_one_of_its_clusters_has_no_certificate(shop):
    assert "server_tls_sslmode = verify-full" in shop.read("hosts/app/pgbouncer.ini")
    output = shop.run("add -database old -scope old -existing -app both -uses shop,old")
    assert re.search("does not verify the certificates of shop .* old", output)
    assert "server_tls_sslmode = prefer" in shop.read("hosts/both/pgbouncer.ini")
    assert "server_tls_sslmode = verify-full" in shop.read("hosts/app/pgbouncer.ini")


def test_the_checks_follow_the_local_settings_of_the_rest_api(shop):
    api = {"listen": "10.0.0.1:8443", "connect_address": "api.example.com:8443", "certfile": "/own"}
    shop.write("local/patroni/shop/s1.hcl", json.dumps({"restapi": api}))
    shop.run("generate")
    request = '"https://10.0.0.1:8443/replica", tls_server_name = "api.example.com"'
    assert request in shop.read("hosts/s1/replica-ports.hcl")
    assert not {"cafile", "keyfile"} & set(
        yaml.safe_load(shop.read("hosts/s1/config-shop.yml"))["restapi"]
    )


@pytest.mark.parametrize("own", [False, True], ids=["system's CAs", "agent's CA"])
def test_a_check_verifies_the_name_with_the_database_ca(shop, own):
    """The agent's HTTPS port has the member's certificate, and stands in for Patroni."""
    files = {"cert_file": str(shop.path / CERTIFICATE)}
    files["key_file"] = files["cert_file"].replace(".crt", ".key")
    extra = {
        "check_ca_file": str(shop.path / "database-ca.pem"),
        "enable_agent_tls_for_checks": own,
    }
    extra |= {"ports": {"https": 8501}, "tls": {"https": files}}
    extra["tls"]["internal_rpc"] = {"ca_file": str(shop.path / "ca.pem")}
    with Site(1, extra) as site:
        (server,) = site.servers
        url = "https://%s:8501/v1/status/leader" % server.address
        for name, result in (("s1", "200 OK"), ("s2", "x509: hostname mismatch")):
            check = {"Name": name, "HTTP": url, "Interval": "1s", "TLSServerName": name}
            server.call("PUT", "/v1/agent/check/register", check)
            output = wait_for(
                "a result", lambda n=name: server.get_json("/v1/agent/checks")[n]["Output"]
            )
            assert result in output
