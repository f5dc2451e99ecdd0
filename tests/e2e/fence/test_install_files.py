"""Tests what `proconsul fence install` and `fence remove` read from Patroni's configuration, and
how they edit it. No Patroni runs here. test_install.py has a real cluster."""
import base64
import importlib.util
import json
import os
import pathlib
import shlex
import shutil
import struct
import subprocess
import types

import pytest
import yaml

from harness import BINARY, Site
from harness.fence import KEY
from harness.host import run_as_owner
from harness.sources import ROOT

pytestmark = pytest.mark.default

spec = importlib.util.spec_from_file_location("script", ROOT + "/server/cli/cli_fence_patroni.py")
script = importlib.util.module_from_spec(spec)
spec.loader.exec_module(script)

FILE = "/etc/patroni/fence-shop.conf"
HOOK = "proconsul fence hook -delay=20s " + FILE
DYNAMIC = {"failsafe_mode": True}
HEAD = "scope: shop\nname: db1\nrestapi: {listen: '127.0.0.1:8008'}\nconsul: {host: 127.0.0.1}\n"
SECTION = "postgresql:\n  # the data\n  data_dir: /srv/shop  # an SSD\n"
PLAIN = HEAD + SECTION
# The mode 0640, and the user 4711 may read too, in the kernel's format.
ACL = struct.pack("<I" + "HHi" * 5, 2, 1, 6, -1, 2, 4, 4711, 4, 4, -1, 16, 4, -1, 32, 0, -1)


def save(directory, edit):
    (directory / edit["name"]).write_bytes(base64.b64decode(edit["new"]))


def add_hook(path, dynamic=None):
    member = script.Member(str(path), False)
    cluster = types.SimpleNamespace(config=DYNAMIC | (dynamic or {}))
    edit = script.edit(member, script.wanted_hook(member, cluster, FILE))
    save(path if path.is_dir() else path.parent, edit)
    return script.Member(str(path), False).hook


def remove_hook(path):
    save(path if path.is_dir() else path.parent, script.undo(script.Member(str(path), False), FILE))


LAYOUTS = {
    "comments": PLAIN,
    "crlf": PLAIN.replace("\n", "\r\n"),
    "cr": PLAIN.replace("\n", "\r"),
    "byte order mark": "\ufeff# Größe\n" + PLAIN,
    "no last newline": PLAIN.rstrip(),
    "document markers": "%YAML 1.1\n---\n" + PLAIN + "...\n",
    "four spaces": HEAD + '"postgresql":   # ours\n\n    data_dir: /srv/shop\n',
    "repeated section": HEAD + "postgresql:\n  data_dir: /srv/old\n" + SECTION,
    "section in bootstrap": "bootstrap:\n  dcs:\n    postgresql:\n      use_slots: true\n" + PLAIN,
    "commented hook": PLAIN + "  # pre_promote: /bin/true\n",
    "merge": "x: &common {data_dir: /srv/shop}\n" + HEAD + "postgresql:\n  <<: *common\n",
    "flow": HEAD + "postgresql: { data_dir: /srv/shop }\n",
    "json": json.dumps(yaml.safe_load(PLAIN)),
    "indented json": json.dumps(yaml.safe_load(PLAIN), indent=2),
}


@pytest.mark.parametrize("text", LAYOUTS.values(), ids=LAYOUTS)
def test_only_the_hook_is_added_and_removed(tmp_path, text):
    path = tmp_path / "config.yml"
    path.write_bytes(text.encode())
    assert add_hook(path) == HOOK
    once = path.read_bytes()
    assert add_hook(path) == HOOK and path.read_bytes() == once
    assert add_hook(path, {"ttl": 40, "loop_wait": 3}) == HOOK.replace("20s", "37s")
    remove_hook(path)
    assert path.read_bytes() == text.encode()


@pytest.mark.parametrize(
    "line",
    [
        "pre_promote: OWN 'a b' $c  # ours",
        "pre_promote: \"OWN 'a b' $c\"",
        "pre_promote: >-\n    OWN\n    'a b' $c",
        "<<: {pre_promote: OWN 'a b' $c}",
    ],
)
def test_the_operators_command_runs_first_and_is_restored(tmp_path, line):
    for name, body in ("own", 'printf "%s," "$@"; exit $STATUS'), ("proconsul", 'echo "$@"'):
        (tmp_path / name).write_text("#!/bin/sh\n" + body)
        (tmp_path / name).chmod(0o755)
    path = tmp_path / "config.yml"
    text = "%s  %s\n  listen: '*:5432'\n" % (PLAIN, line.replace("OWN", str(tmp_path / "own")))
    path.write_text(text)
    assert add_hook(path) == add_hook(path)

    def run(status):
        env = {"PATH": "%s:/usr/bin:/bin" % tmp_path, "STATUS": str(status)}
        words = shlex.split(add_hook(path))
        done = subprocess.run(words, env=env, capture_output=True, text=True, check=False)
        return done.returncode, done.stdout.strip()

    assert run(0) == (0, "a b,$c," + HOOK.removeprefix("proconsul "))
    assert run(3) == (3, "a b,$c,")
    remove_hook(path)
    assert yaml.safe_load(path.read_text()) == yaml.safe_load(text)
    assert ("# ours" in path.read_text()) == ("# ours" in line)


@pytest.mark.parametrize("value", ["", " ''", " null  # none yet"])
def test_an_empty_pre_promote_is_replaced(tmp_path, value):
    path = tmp_path / "config.yml"
    path.write_text("%s  pre_promote:%s\n  listen: '*:5432'\n" % (PLAIN, value))
    assert add_hook(path) == HOOK and path.read_text().count("pre_promote") == 1


def test_a_directory_gets_the_hook_in_the_file_that_counts(tmp_path):
    (tmp_path / "1.yml").write_text(PLAIN)
    (tmp_path / "2.yaml").write_text("postgresql:\n  listen: '*:5432'\n")
    (tmp_path / "3.yml.bak").write_text("postgresql:\n  pre_promote: old\n")
    assert add_hook(tmp_path) == HOOK and HOOK in (tmp_path / "1.yml").read_text()
    remove_hook(tmp_path)
    (tmp_path / "2.yaml").write_text("postgresql:\n  pre_promote: own\n")
    assert add_hook(tmp_path).endswith(HOOK + "' sh own")
    assert (tmp_path / "1.yml").read_text() == PLAIN


REFUSALS = {
    "edit-config --set failsafe_mode=true": (PLAIN, {"failsafe_mode": False}),
    "would hide the pre_promote": (PLAIN, {"postgresql": {"pre_promote": "own"}}),
    "rejects its dynamic configuration": (PLAIN, {"ttl": "20s"}),
    "because of an alias": (HEAD + "postgresql: &pg\n  data_dir: /srv/shop\nother: *pg\n", {}),
    "Add -file=/etc/other.conf": (
        PLAIN + "  pre_promote: " + HOOK.replace(FILE, "/etc/other.conf"),
        {},
    ),
    "in a form of your own": (PLAIN + "  pre_promote: timeout 99 " + HOOK, {}),
    "is not a string": (PLAIN + "  pre_promote: [a, b]", {}),
    "no section postgresql": (HEAD, {}),
    "has no scope": (SECTION, {}),
    "config.yml:8 is not valid YAML": (PLAIN + "\tpassword: SECRET\n", {}),
    "Patroni cannot load": ("- a list\n", {}),
}


@pytest.mark.parametrize("message", REFUSALS)
def test_refusals(tmp_path, message):
    text, dynamic = REFUSALS[message]
    (tmp_path / "config.yml").write_text(text)
    with pytest.raises(script.Refusal, match=message) as refusal:
        add_hook(tmp_path / "config.yml", dynamic)
    assert "SECRET" not in str(refusal.value)


def test_a_postgresql_that_ignores_standby_signal_is_refused(tmp_path):
    script.check_version(str(tmp_path))
    (tmp_path / "PG_VERSION").write_text("12\n")
    script.check_version(str(tmp_path))
    for version in "9.6", "11":
        (tmp_path / "PG_VERSION").write_text(version + "\n")
        with pytest.raises(script.Refusal, match="needs PostgreSQL 12 or later"):
            script.check_version(str(tmp_path))


def test_a_generated_file_is_refused_but_not_a_pasted_part(tmp_path):
    command = [BINARY, "site", "create", "-server", "db1=10.0.0.1", "-database", "db1"]
    subprocess.run([*command, "-scope", "shop"], cwd=tmp_path, check=True, capture_output=True)
    files = tmp_path / "site/hosts/db1"
    with pytest.raises(script.Refusal, match="is generated.*#remove-the-fence"):
        remove_hook(files / "config-shop.yml")
    with pytest.raises(script.Refusal, match="is generated.*#add-the-fence"):
        add_hook(files / "config-shop.yml")
    own = tmp_path / "own.yml"
    own.write_text((files / "patroni-shop.yml").read_text() + PLAIN)
    assert add_hook(own) == HOOK


@pytest.mark.parametrize(
    "more, env, expected",
    [
        ("", {}, {"prefix": "service/shop", "http_addr": "127.0.0.1:8500", "token": None}),
        ("namespace: /a//b/\nname: 7", {}, {"prefix": "a/b/shop", "member": "7"}),
        ("citus: {group: 0, database: d}", {}, {"prefix": "service/shop/0"}),
        ("consul: {url: 'http://[::1]'}", {}, {"http_addr": "[::1]:8500"}),
        (
            "consul: {host: h, port: 8501, scheme: https, cacert: /ca, cert: /c, key: /k}",
            {},
            {"http_addr": "https://h:8501", "ca_file": "/ca", "cert_file": "/c", "key_file": "/k"},
        ),
        ("consul: {scheme: https, verify: 'off'}", {}, {"tls_skip_verify": True}),
        ("consul: {scheme: https, verify: false, cacert: /ca}", {}, {"tls_skip_verify": None}),
        ("consul: {scheme: https}", {}, {"tls_skip_verify": None}),
        ("", {"PATRONI_NAME": "e", "PATRONI_CONSUL_TOKEN": "t"}, {"member": "e", "token": "t"}),
    ],
)
def test_the_fence_gets_patronis_settings(tmp_path, monkeypatch, more, env, expected):
    for name, value in env.items():
        monkeypatch.setenv(name, value)
    (tmp_path / "config.yml").write_text(PLAIN + more)
    settings = script.Member(str(tmp_path / "config.yml"), False).settings()
    assert {key: settings[key] for key in expected} == expected


def test_the_commands_keep_the_files_owner_mode_and_link():
    with Site(1) as site:
        server = site.servers[0]
        server.store("service/shop/config", json.dumps(DYNAMIC))
        directory = pathlib.Path(site.dir, "member")
        directory.mkdir()
        owner = run_as_owner(str(directory))
        program = shutil.copy(BINARY, directory / "proconsul")
        real, link, file = (directory / name for name in ("real.yml", "link.yml", "fence.conf"))
        text = PLAIN.replace("host: 127.0.0.1", "host: '%s:%d'" % server.endpoint())
        text = text.replace("127.0.0.1:8008", server.address + ":8008")
        real.write_text(text)
        real.chmod(0o640)
        if owner:
            shutil.chown(real, group=owner["group"])
        link.symlink_to("real.yml")
        os.setxattr(real, "system.posix_acl_access", ACL)
        before = real.stat()

        def fence(verb, *options, key=KEY):
            done = subprocess.run(
                [program, "fence", verb, *options, "-file=%s" % file, link],
                env=os.environ | {"PATH": "%s:/usr/bin:/bin" % directory},
                input=key,
                capture_output=True,
                text=True,
                check=False,
            )
            return "%d %s%s" % (done.returncode, done.stdout, done.stderr)

        assert "other users can see" in fence("install", "-key=" + KEY)
        assert "is not the primary" in fence("install")
        assert "has no key" in fence("install", "-key=-", key="c2hvcnQ=")
        assert not file.exists()
        assert "    proconsul fence %s\n" % file in fence("install", "-key=-", key=KEY + "\r\n")
        assert file.stat().st_mode & 0o777 == 0o600 and real.read_text() == text
        process = server.host.start("fence", program, "fence", file, stop_statuses=[0], **owner)
        assert fence("install").startswith("0 Set pre_promote")
        assert "fence hook -delay=20s %s\n" % file in real.read_text() and link.is_symlink()
        assert os.getxattr(real, "system.posix_acl_access") == ACL
        after = real.stat()
        assert (after.st_uid, after.st_gid, after.st_mode) == (
            before.st_uid,
            before.st_gid,
            before.st_mode,
        )

        installed = real.read_text()
        real.write_text(text.replace("db1", "db2").replace("/srv/shop", "/srv/other"))
        for verb in "install", "remove":
            assert "belongs to the member db1 of service/shop" in fence(verb)
        real.write_text(installed)
        server.stop()
        assert "Stop it with SIGTERM" in fence("remove") and "pre_promote" not in real.read_text()
        process.stop()
        assert fence("remove").startswith("0 ") and not file.exists()
        assert fence("remove").startswith("0 ")
