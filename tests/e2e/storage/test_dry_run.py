"""Tests that `snapshot restore -dry-run` predicts what the restore does to the keys and ACLs."""
import datetime
import random
import re
import time

import pytest

from harness import Site
from harness.topics.patroni_records import healthy

COUNTS = r"(\w+): (\d+) would be deleted, (\d+) changed and (\d+) brought back\."


def contents(server):
    """Returns the records by the titles of the dry run, without what every restore changes."""
    keys = server.get_json("/v1/kv/?recurse")
    tokens, policies = server.get_json("/v1/acl/tokens"), server.get_json("/v1/acl/policies")
    return {
        "Keys": {key["Key"]: (key["Value"], key["Flags"]) for key in keys},
        "Tokens": {token["AccessorID"]: token["Description"] for token in tokens},
        "Policies": {policy["ID"]: policy["Name"] for policy in policies},
        "Roles": {role["ID"]: role["Name"] for role in server.get_json("/v1/acl/roles")},
    }


def change_at_random(server, dice, session, secrets):
    """Patroni's keys and the locked ones are among those that change, and a restore keeps them."""
    for _ in range(50):
        key = dice.choice(["orders/%d" % dice.randrange(20), "service/shop/history", "lock"])
        query = dice.choice(["", "", "?flags=7", "?acquire=" + session])
        if dice.random() < 0.3:
            server.call("DELETE", "/v1/kv/" + key)
        else:
            server.put(key, dice.choice("ab"), query)
    for accessor, description in contents(server)["Tokens"].items():
        if description.startswith("app") and dice.random() < 0.4:
            server.call("DELETE", "/v1/acl/token/" + accessor)
        elif description.startswith("app") and dice.random() < 0.5:
            server.call("PUT", "/v1/acl/token/" + accessor, {"Description": description + "\n+"})
    for _ in range(4):
        secrets.append(server.call("PUT", "/v1/acl/token", {"Description": "app"})["SecretID"])
    for kind in "policy", "role":
        server.call("PUT", "/v1/acl/" + kind, {"Name": "r%d" % len(secrets)})


@pytest.mark.parametrize(
    "saving, options", [("", ""), ("", "-replace-acls"), ("-format=consul", "-replace-acls")]
)
def test_the_dry_run_counts_what_the_restore_deletes_changes_and_brings_back(saving, options):
    seed = random.randrange(1 << 32)
    print("seed", seed)
    dice, secrets = random.Random(seed), []
    with Site(1, acl=True) as site:
        server = site.servers[0]
        healthy(server, "shop")
        server.store("service/shop/initialize", "7300000000000000001")
        session = server.create_session(LockDelay="0s")
        change_at_random(server, dice, session, secrets)
        begun = time.time()
        server.cli("snapshot", "save", *saving.split(), "backup.snap", check=True)
        saved = time.time()
        change_at_random(server, dice, session, secrets)

        before, words = contents(server), ["snapshot", "restore", *options.split()]
        output = server.cli(*words, "-dry-run", "backup.snap", check=True).stdout
        print(output)
        assert contents(server) == before
        server.cli(*words, "backup.snap", check=True)
        after = contents(server)

    counts = {title: list(map(int, numbers)) for title, *numbers in re.findall(COUNTS, output)}
    for title, old in before.items():
        new = after[title]
        changed = {name for name in old.keys() & new.keys() if old[name] != new[name]}
        groups = [old.keys() - new.keys(), changed, new.keys() - old.keys()]
        assert counts[title] == list(map(len, groups)), title
        if title in ("Keys", "Tokens"):
            assert all(min(group) in output for group in groups if group)
    assert (counts["Tokens"][0] == 4) == bool(options)
    assert not [secret for secret in secrets if secret in output]
    date = datetime.datetime.fromisoformat(re.search(r"saved at (\S+),", output)[1])
    assert begun - 1 <= date.timestamp() <= saved + 1
