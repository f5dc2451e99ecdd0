"""Tests `proconsul site grant`, and how commands find and use its file."""
import json
import os
import re
import shutil
import stat

import pytest

from generated import generated_site
from harness import BINARY, run_program, wait_for
from harness.acl import known
from harness.topics import patroni_records

pytestmark = pytest.mark.default

CONFIG = "service/shop/config"


def run(site, words, status=0, **variables):
    """Runs a command as on a laptop, whose home directory is the test's."""
    env = {
        name: value
        for name, value in os.environ.items()
        if "CONSUL_" not in name and name != "XDG_CONFIG_HOME"
    }
    home = str(site.path.parent)
    done = run_program([BINARY, *words.split()], cwd=home, env=env | {"HOME": home} | variables)
    assert status is None or done.returncode == status, done.stdout + done.stderr
    return done.stdout + done.stderr


def token_in(site, name):
    return re.search(r'token +=.*"(.*)"', (site.path.parent / name).read_text())[1]


@pytest.fixture(name="site", scope="module")
def site_fixture():
    with generated_site() as site:
        patroni_records.healthy(site.server, "shop")
        run(site, "site grant reader")
        run(site, "site grant -write -expires-ttl=720h -output=writer.hcl dba@example.org")
        yield site


def test_a_grant_is_private_and_read_only(site):
    assert stat.S_IMODE((site.path.parent / "grant-reader.hcl").stat().st_mode) == 0o600
    grant = " -grant=grant-reader.hcl "
    assert "pg1" in run(site, "status shop" + grant, None)
    assert "loop_wait" in run(site, "kv get" + grant + CONFIG)
    for words in (
        "kv put" + grant + "service/other/key x",
        "kv get" + grant + "elsewhere",
        "snapshot save" + grant + "file",
        "acl token create -policy-name=global-management" + grant,
    ):
        assert "grant-reader.hcl" in run(site, words, 1)
    assert "denied" in run(site, "keyring -list" + grant, 1)
    listing = run(site, "acl token list -format=json" + grant)
    for secret in site.cluster.token, site.key(), token_in(site, "writer.hcl"):
        assert secret not in listing
    assert "management token" in run(site, "site status" + grant, 1)


def test_the_history_shows_the_name(site):
    run(site, 'kv put -grant=writer.hcl %s {"loop_wait":2}' % CONFIG)
    assert "(grant dba@example.org)" in run(site, "explain -verbose -grant=grant-reader.hcl shop")
    assert "grant dba@example.org" in json.dumps(site.server.get_json("/v1/operator/journal"))


def test_a_grant_is_revoked_by_its_name(site):
    run(site, "site grant leaver")
    token = token_in(site, "grant-leaver.hcl")
    assert known(site.server, token)
    assert "already has a grant" in run(site, "site grant -output=second.hcl leaver", 1)
    assert "has no grant" in run(site, "site grant -revoke leave", 1)
    run(site, "site grant -revoke leaver")
    assert not known(site.server, token)
    assert "revoked" in run(site, "kv get -grant=grant-leaver.hcl " + CONFIG, 1)
    assert known(site.server, token_in(site, "grant-reader.hcl"))


def test_a_grant_has_its_time_of_expiry(site):
    tokens = {one["Description"]: one for one in site.server.get_json("/v1/acl/tokens")}
    assert "ExpirationTime" in tokens["grant dba@example.org"]
    assert "ExpirationTime" not in tokens["grant reader"]


@pytest.mark.deep
def test_a_grant_expires(site):
    run(site, "site grant -expires-ttl=1m brief")
    words = "kv get -grant=grant-brief.hcl " + CONFIG
    wait_for("the expiry", lambda: "expired" in run(site, words, None), 300)
    run(site, "site grant -output=again.hcl brief")


@pytest.mark.parametrize(
    "words, message",
    [
        ("", "name"),
        ('a"b', "name"),
        ("-expires-ttl=0 new", "at least 1m"),
        ("-output=writer.hcl new", "File exists"),
        ("-output=missing/new.hcl new", "No such file"),
    ],
)
def test_a_refused_grant_leaves_nothing(site, words, message):
    before = token_in(site, "writer.hcl"), site.server.get_json("/v1/acl/tokens")
    assert message in run(site, "site grant " + words, 1)
    assert (token_in(site, "writer.hcl"), site.server.get_json("/v1/acl/tokens")) == before


def test_the_token_goes_only_to_the_addresses_of_its_grant(site, tmp_path):
    (tmp_path / "proconsul").mkdir()
    shutil.copy(site.path.parent / "grant-reader.hcl", tmp_path / "proconsul/grant.hcl")
    (tmp_path / ".config").symlink_to(tmp_path)
    default, variable = {"XDG_CONFIG_HOME": str(tmp_path)}, {"PROCONSUL_GRANT": "writer.hcl"}
    plain = "%s:%d" % site.server.endpoint()
    address, stray = {"CONSUL_HTTP_ADDR": plain}, {"CONSUL_HTTP_TOKEN": "stray"}
    no_token = "ACL not found|Permission denied|Anonymous|403"
    for options, variables, expected in (
        ("", default, "grant reader"),
        ("", {"HOME": str(tmp_path)}, "grant reader"),
        ("", default | variable | stray, "grant dba"),
        ("-grant=grant-reader.hcl", variable | address | stray, "grant reader"),
        ("-token-file=site/monitoring.token", variable, "site:monitoring"),
        ("", default | address, no_token),
        ("-http-addr=" + plain, default | variable, no_token),
        ("", variable | address, "Unset one"),
        ("-grant=writer.hcl -http-addr=" + plain, {}, "exclude each other"),
        ("", default | {"PROCONSUL_GRANT": "missing.hcl"}, "cannot read the grant"),
    ):
        output = run(site, "acl token read -self " + options, None, **variables)
        assert re.search(expected, output), (options, variables)
        assert expected.startswith("grant ") or not re.search("grant (reader|dba)", output)
    # The directory's commands keep the management token.
    assert "has no grant" in run(site, "site grant -revoke nobody", 1, **default, **variable)
    for command in "leave", "reload", "maint -enable":
        assert "applies to one agent" in run(site, command, 1, **variable)


def test_only_the_grants_ca_counts(site, tmp_path):
    run_program([BINARY, "tls", "ca", "create"], cwd=tmp_path, check=True)
    text = (site.path.parent / "writer.hcl").read_text()
    other = (tmp_path / "consul-agent-ca.pem").read_text()
    (tmp_path / "other.hcl").write_text(re.sub(r"(?s)-----BEGIN.*-----\n", other, text))
    ours = str(site.path / "ca.pem")
    lax = {"CONSUL_HTTP_SSL_VERIFY": "false", "CONSUL_CACERT": ours, "SSL_CERT_FILE": ours}
    assert "certificate" in run(site, "members -grant=%s/other.hcl" % tmp_path, 1, **lax)


@pytest.mark.parametrize(
    "change, expected",
    [
        (lambda text: ("\ufeff" + text.replace("\n", "\r\n")).encode(), "alive"),
        (lambda text: text.rstrip().encode(), "alive"),
        (lambda text: text.encode("utf-16"), "UTF-16"),
        (lambda text: text.replace(":8501", "").encode(), "addresses must be"),
        (lambda text: text.replace("token ", "tokens").encode(), "token must be"),
        (lambda text: text.replace("BEGIN", "").encode(), "ca is not a certificate"),
    ],
)
def test_a_saved_grant_works_or_names_its_fault(site, tmp_path, change, expected):
    (tmp_path / "saved").write_bytes(change((site.path.parent / "writer.hcl").read_text()))
    output = run(site, "members -grant=%s/saved" % tmp_path, 0 if expected == "alive" else 1)
    assert expected in output and token_in(site, "writer.hcl") not in output


def test_a_grant_outlasts_the_first_server():
    with generated_site(3) as site:
        run(site, "site grant oncall")
        site.servers[0].kill()
        words = "operator raft list-peers -stale -grant=grant-oncall.hcl"
        wait_for("the list", lambda: site.servers[1].name in run(site, words, None), 120)
