"""Tests backups: the schedule, the files, backup disks that are full or frozen, the backup before a
restore, and trial restores."""
import contextlib
import json
import os
import pathlib
import random
import re
import select
import shutil
import socket
import time
import uuid

import pytest

from harness import BINARY, PATIENT, SERF_PORT, Site, run_program, wait_for
from harness.topics import reverts
from harness.topics.backups import backups, change, scheduled, status, wait_backups
from harness.topics.doctor import findings
from harness.topics.storage import SmallDisk, frozen, mounted, store_encrypted

FEWER = "fewer backups are kept than configured"


def test_backups_are_rotated_and_restore_a_rebuilt_cluster(tmp_path):
    directory = tmp_path / "backups"
    with scheduled(directory, 2) as cluster:
        one, two = cluster.servers
        one.store("k", "v")
        wait_backups(one, 3)
        wait_for("the removal of the oldest", lambda: len(backups(directory, one)) == 2, 60)
        one.kill()
        kept = backups(directory, one)
        assert backups(directory, two) and kept[0].stat().st_mode & 0o777 == 0o600
    with scheduled(directory, retain=1) as rebuilt:
        server = rebuilt.servers[0]
        wait_backups(server, 2)
        assert server.cli("snapshot", "restore", str(kept[-1])).returncode == 0
        assert server.request("GET", "/v1/kv/k?raw")[2] == b"v" and all(
            path.exists() for path in kept
        )


def test_a_restore_first_saves_what_it_discards(tmp_path):
    directory = tmp_path / "backups"
    with scheduled(directory, retain=1) as site:
        server = site.servers[0]
        server.cli("snapshot", "save", "old.snap", check=True)
        old = pathlib.Path(site.dir, "old.snap").read_bytes()
        server.store("k", "important")
        server.cli("snapshot", "restore", "-dry-run", "old.snap", check=True)
        assert not list(directory.glob("*before-restore*"))

        output = server.cli("snapshot", "restore", "old.snap", check=True).stdout
        (saved,) = re.findall("previous state was saved on %s as (.*)" % server.name, output)
        assert server.request("GET", "/v1/kv/k")[0] == 404
        # Neither another client's restore nor the schedule displaces the file.
        assert server.request("PUT", "/v1/snapshot", old)[::2] == (200, b"")
        wait_backups(server, 2)
        assert len(list(directory.glob("*before-restore*"))) == 2
        server.cli("snapshot", "restore", saved, check=True)
        assert server.request("GET", "/v1/kv/k?raw")[2] == b"important"

        change(server, directory=str(tmp_path / "missing" / "backups"))
        refused = server.cli("snapshot", "restore", "old.snap")
        assert refused.returncode == 1 and re.search("-force.*cannot use", refused.stderr)
        assert server.request("GET", "/v1/kv/k")[0] == 200
        assert "NOT saved" in server.cli("snapshot", "restore", "-force", "old.snap").stdout
        assert server.request("GET", "/v1/kv/k")[0] == 404
        assert server.request("PUT", "/v1/snapshot", old)[::2] == (200, b"")


def test_a_restore_without_a_leader_does_not_advise_force(tmp_path):
    with scheduled(tmp_path, size=2) as site:
        server, other = site.servers
        server.cli("snapshot", "save", "old.snap", check=True)
        other.kill()
        wait_for("the loss of the leader", lambda: not server.leader())
        refused = server.cli("snapshot", "restore", "old.snap")
        assert refused.returncode == 1 and "No cluster leader" in refused.stderr
        assert "-force" not in refused.stderr


def test_a_trial_restore_contacts_no_node_of_the_snapshot():
    """The original site would report the trial server as a second cluster. A node that is
    registered after the restore shows when the server looks for the nodes that gossip lacks."""

    def register(server, name, listener):
        check = {"CheckID": "serfHealth", "Name": "serf", "Status": "passing"}
        node = {"Node": name, "ID": str(uuid.uuid4()), "Address": listener.getsockname()[0]}
        server.call("PUT", "/v1/catalog/register", node | {"Check": check})

    with contextlib.ExitStack() as stack:
        trial = stack.enter_context(Site(1))
        restored, later = (
            stack.enter_context(socket.create_server((trial.address_of(number), SERF_PORT)))
            for number in (100, 101)
        )
        with Site(1) as original:
            register(original.servers[0], "restored", restored)
            snapshot = original.servers[0].request("GET", "/v1/snapshot")[2]
        while select.select([restored], [], [], 0)[0]:
            restored.accept()[0].close()

        trial.servers[0].call("PUT", "/v1/snapshot", snapshot)
        register(trial.servers[0], "the-later-one", later)
        assert select.select([later], [], [], 60)[0]
        assert not select.select([restored], [], [], 1)[0]


def test_a_restart_continues_the_schedule_and_removes_a_partial_file(tmp_path):
    with scheduled(tmp_path, interval="1h") as cluster:
        server = cluster.servers[0]
        last = wait_for("the first backup", lambda: status(server)["Last"], 60)
        server.kill()
        (first,) = backups(tmp_path, server)
        first.with_suffix(".snap.partial").write_text("interrupted")
        server.start()
        assert wait_for("the list", lambda: status(server)["Last"], 60)[:19] == last[:19]
        server.store("k", "v")
        assert list(tmp_path.iterdir()) == [first]


def test_a_full_disk_keeps_the_old_backups_and_the_servers_reserve():
    cluster = scheduled("")
    server = cluster.servers[0]
    data, other = SmallDisk(server, ".", 64), SmallDisk(server, "other", 1)
    with cluster:
        change(server, directory=other.path)
        wait_backups(server)
        other.fill()
        wait_for("the error", lambda: "no space left" in status(server)["Error"], 60)
        kept = backups(other.path, server)
        assert kept and server.put("k", "v")
        other.clear()
        wait_for("a new backup", lambda: not status(server)["Error"], 60)

        data.fill(12 * 1024)
        wait_for("the error", lambda: "needs the remaining space" in status(server)["Error"], 60)
        assert server.put("k", "v")


def test_the_oldest_backups_make_space_on_the_data_volume():
    """The volume cannot hold `retain` backups. Later, it cannot even hold the temporary files of
    the next one."""
    cluster = scheduled("", retain=48)
    server = cluster.servers[0]
    disk = SmallDisk(server, "", 128)
    directory = pathlib.Path(disk.path, "backups")
    with cluster:
        assert store_encrypted(server, 2)
        old = add_old_backups(directory, server)
        # The server keeps 32 MiB free, and five copies of the data.
        disk.fill(43 << 10)
        wait_for("the first removal", lambda: not old[0].exists())
        wait_for(
            "the finding", lambda: "of 48 fit in" in str(findings(server).get("backup-failed"))
        )
        with open(os.path.join(disk.path, "more"), "wb") as file:
            os.posix_fallocate(file.fileno(), 0, 6 << 20)
        wait_backups(server, 2)
        wait_for("the warning", lambda: FEWER in status(server)["Error"])
        disk.clear()
        wait_for("the end of the finding", lambda: not status(server)["Error"])


def add_old_backups(directory, server):
    """Waits for the first backup, and returns the paths of eleven older copies of it."""
    change(server, directory=str(directory))
    wait_backups(server)
    first = backups(directory, server)[0]
    owner = first.name.split("-", 1)[1].rpartition("-")[0]
    old = [directory / ("20200101T000000Z-%s-%d.snap" % (owner, n)) for n in range(1, 12)]
    for path in old:
        shutil.copy(first, path)
    return old


@pytest.mark.deep
@pytest.mark.parametrize("volume, left_kib", [("", 36 << 10), ("other", 100)])
def test_removals_that_free_nothing_are_not_repeated(volume, left_kib):
    """Open files keep their space, as those in a snapshot of the file system do. The data volume
    has a reserve of 37 MiB."""
    cluster = scheduled("", retain=48)
    server = cluster.servers[0]
    disk = SmallDisk(server, volume, 128)
    directory = pathlib.Path(disk.path, "backups")
    with cluster, contextlib.ExitStack() as held:
        assert store_encrypted(server, 1)
        old = add_old_backups(directory, server)
        for path in old:
            held.enter_context(open(path, "rb"))
        disk.fill(left_kib)
        wait_for("the failure", lambda: "has not freed" in status(server)["Error"])
        kept = backups(directory, server)
        assert not old[0].exists() and old[-4].exists()
        time.sleep(2)  # The server makes four more attempts.
        assert backups(directory, server) == kept
        held.close()
        wait_backups(server, 2)


@pytest.mark.deep
def test_small_backups_of_large_data_make_space():
    """All backups together are smaller than the data."""
    cluster = scheduled("", retain=48)
    server = cluster.servers[0]
    disk = SmallDisk(server, "", 256)
    with cluster:
        for number in range(16):
            server.store("text/%d" % number, bytes(500_000))
        server.store("random", os.urandom(400_000))
        old = add_old_backups(pathlib.Path(disk.path, "backups"), server)
        # The server keeps 64 MiB free, and five copies of the data. About 1 MiB of that is missing.
        disk.fill((64 << 10) + 5 * 8_400_000 // 1024 - 1024)
        wait_for("the first removal", lambda: not old[0].exists())
        wait_backups(server, 2)


@pytest.mark.deep
def test_backups_and_a_restore_work_on_a_volume_of_the_advised_size():
    """The site has an eighth of the size that docs/how-to/deploy.md advises."""
    cluster = scheduled("", retain=48)
    server = cluster.servers[0]
    directory = os.path.join(SmallDisk(server, "", 256).path, "backups")
    with cluster:
        for _ in range(20):  # Overwrites make the log as long as the volume allows.
            assert store_encrypted(server, 8)
        change(server, directory=directory)
        for _ in range(32):  # The volume cannot hold that many.
            wait_backups(server)
            assert store_encrypted(server, 2)
        wait_for("the warning", lambda: FEWER in status(server)["Error"])
        change(server, interval="1h")
        newest = backups(directory, server)[-1]
        assert server.request("PUT", "/v1/snapshot", newest.read_bytes(), timeout=60)[0] == 200


def test_a_frozen_disk_affects_neither_requests_nor_a_restart(tmp_path):
    def helpers():
        threads = pathlib.Path("/proc/%d/task" % server.process.pid)
        return [pid for path in threads.glob("*/children") for pid in path.read_text().split()]

    def is_stuck():
        return any(
            "\nState:\tD" in pathlib.Path("/proc/%s/status" % pid).read_text() for pid in helpers()
        )

    with mounted(tmp_path, size="16m") as volume, scheduled(volume) as cluster:
        server = cluster.servers[0]
        wait_backups(server)
        with frozen(volume):
            wait_for("the helper to block", is_stuck, 60)
            wait_for(
                "two intervals", lambda: server.put("k", "v") and status(server)["AgeSeconds"] > 2
            )
            assert len(helpers()) == 1 and server.request("GET", "/v1/snapshot")[0] == 200
            server.stop()
            assert "did not close" not in server.log()
            server.start()
            server.store("k", "w")
        wait_backups(server)


def helper(directory, *arguments, wrapper=""):
    command = [*wrapper.split(), BINARY, "--backup-helper", directory, "a-1", *map(str, arguments)]
    # LeakSanitizer does not work under strace.
    env = {**os.environ, "ASAN_OPTIONS": "detect_leaks=0"} if wrapper else None
    with open(BINARY, "rb") as archive:
        return run_program(command, stdin=archive, env=env)


def test_the_index_and_not_the_clock_decides_which_backups_are_kept(tmp_path):
    others = [
        "20200101T000000Z-a-1-1.snap.keep",
        "20200101T000000Z-a-1-1-1.snap",
        "20200101T000000Z-a-2-1.snap",
        "notes",
    ]
    for name in ["20990101T000000Z-a-1-9.snap", "20200101T000000Z-a-1-10.snap", *others]:
        (tmp_path / name).touch()
    assert helper(tmp_path, 2, 5000, 11, 0).stdout == "newest=5000\n"
    assert sorted(os.listdir(tmp_path)) == sorted(
        ["19700101T000005Z-a-1-11.snap", "20200101T000000Z-a-1-10.snap", *others]
    )


def test_a_copy_that_differs_is_not_kept(tmp_path):
    (tmp_path / "20200101T000000Z-a-1-1.snap").touch()
    lose_a_write = "strace -qq -o /dev/null -e trace=pwritev -e inject=pwritev:retval=65536:when=1"
    assert "does not read back" in helper(tmp_path, 1, 5000, 2, 0, wrapper=lose_a_write).stdout
    assert os.listdir(tmp_path) == ["20200101T000000Z-a-1-1.snap"]


def test_backups_on_the_data_volume_leave_the_reserve(tmp_path):
    (tmp_path / "archive").write_text("data")
    command = [BINARY, "--backup-helper", tmp_path, "a-1", "1", "5000", "2", str(1 << 60)]
    with open(tmp_path / "archive", "rb") as archive:
        result = run_program(command, stdin=archive)
    assert "shares its file system" in result.stdout and os.listdir(tmp_path) == ["archive"]


@pytest.mark.parametrize(
    "form, missing_mib, removed",
    [
        ("stores", 0, []),
        ("stores", 1, [1]),
        ("stores", 2, [1, 2, 3]),  # The second backup has another name, and frees nothing.
        ("stores", 3, [1, 2, 3, 4]),
        ("stores", 4, None),
        ("frees", 1, [1]),
        ("frees", 3, [1, 2, 3, 4]),
        ("frees", 4, None),
    ],
)
@pytest.mark.parametrize("reverted", [0, 3], ids=["", "three are from before a revert"])
def test_as_few_backups_as_necessary_are_removed_and_only_if_that_helps(
    form, missing_mib, removed, reverted
):
    cluster = scheduled("")
    with cluster.cleanup:
        directory = pathlib.Path(SmallDisk(cluster.servers[0], "", 16).path)
        own = {
            day: "2020010%dT000000Z-a-1-%d.snap" % (day, day + 100 * (day <= reverted))
            for day in range(1, 8)
        }
        for name in [*own.values(), "20100101T000000Z-b-1-1.snap", "archive"]:
            (directory / name).write_bytes(bytes(1 << 20))
        os.link(directory / own[2], directory / "kept")
        before = set(os.listdir(directory))
        # The new backup takes 1 MiB.
        reserve = shutil.disk_usage(directory).free + int((missing_mib - 1.5) * 2**20)
        command = [BINARY, "--backup-helper", directory, "a-1", "48", "5000", "8", str(reserve)]
        source = os.open(directory / "archive" if form == "stores" else directory, os.O_RDONLY)
        try:
            result = run_program(command, stdin=source)
        finally:
            os.close(source)
        assert before - set(os.listdir(directory)) == {own[day] for day in removed or []}
        assert result.returncode == (removed is None)
        assert (FEWER in result.stdout) == (removed is not None)


def test_the_oldest_backups_make_space_on_a_volume_of_their_own(tmp_path):
    cluster = scheduled("")
    (tmp_path / "archive").write_bytes(bytes(900 << 10))
    with cluster.cleanup, open(tmp_path / "archive", "rb") as archive:
        directory = SmallDisk(cluster.servers[0], "", 5).path
        for index in range(1, 8):
            numbers = ["48", "5000", str(index), str(1 << 60)]
            command = [BINARY, "--backup-helper", directory, "a-1", *numbers]
            result = run_program(command, stdin=archive, check=True)
        assert sorted(name[-6] for name in os.listdir(directory)) == list("34567")
        assert "only 5 of 48 fit" in result.stdout


@pytest.mark.parametrize("named", [False, True], ids=["unnamed", "named, as in a generated site"])
def test_the_default_directory_leaves_a_margin_on_another_volume(named):
    """That volume may be the system's or a database's. Any other directory may fill its own."""
    cluster = Site(1, {**PATIENT, "backup": {"interval": "1s"}})
    server = cluster.servers[0]
    disk = SmallDisk(server, "other", 64)
    disk.fill(left_kib=8 << 10)
    server.options["env"] = os.environ | {"PROCONSUL_BACKUP_DIRECTORY": disk.path}
    if named:
        cluster.extra["backup"]["directory"] = disk.path
    with cluster:
        wait_for("the failure", lambda: disk.path in status(server)["Error"], 60)
        assert not backups(disk.path, server)
        assert {"backup-failed", "backup-overdue"} & set(findings(server))
        change(server, directory=disk.path + "/chosen")
        wait_backups(server)


@pytest.mark.parametrize(
    "settings, error",
    [
        ({"server": False, "backup": {"directory": "/a"}}, "only be used on a server"),
        ({"backup": {"directory": "/a", "retain": 0}}, "backup.retain"),
        ({"backup": {"directory": "/a", "interval": "0s"}}, "at least 1s"),
        ({"backup": {"directory": "/a" * 600}}, "must be shorter"),
    ],
)
def test_bad_settings_are_rejected(tmp_path, settings, error):
    (tmp_path / "a.json").write_text(
        json.dumps({"server": True, "data_dir": "data", "bind_addr": "127.0.0.1", **settings})
    )
    result = run_program([BINARY, "validate", "a.json"], cwd=tmp_path)
    assert result.returncode == 1 and error in result.stdout + result.stderr


@pytest.mark.parametrize("goes_back", ["index", "clock"])
def test_the_oldest_backup_is_removed_although_a_number_goes_back(tmp_path, goes_back):
    """Calls the helper process as a server does. The index goes back if a site is reverted."""
    dice, archive = random.Random(1), tmp_path / "archive"
    archive.write_text("data")
    for retain in 1, 3, 5:
        directory, stored = tmp_path / str(retain), []
        numbers = {"index": 10**6, "clock": 10**9}
        for count in range(3 * retain):
            numbers = {name: value + dice.randint(1, 99) for name, value in numbers.items()}
            if count == retain:
                numbers[goes_back] -= dice.randint(10**4, 10**5)
            arguments = [directory, "owner", retain, numbers["clock"] * 1000, numbers["index"], 0]
            with archive.open() as file:
                run_program(
                    [BINARY, "--backup-helper", *map(str, arguments)], stdin=file, check=True
                )
            stored += set(directory.iterdir()) - set(stored)
            assert set(directory.iterdir()) == set(stored[-retain:])


@pytest.mark.deep
def test_a_reverted_site_keeps_its_new_backups(tmp_path):
    with Site(1) as site:
        server = site.servers[0]
        copy = reverts.copy_disk(server)
        for _ in range(200):
            server.store("key", "value")
        site.extra["backup"] = {"directory": str(tmp_path), "interval": "1s", "retain": 4}
        server.reload()
        wait_backups(server, 4)
        reverts.revert_disk(server, copy)
        earlier = set(backups(tmp_path, server))
        server.start()
        wait_backups(server, 5)
        server.stop()
        assert len(set(backups(tmp_path, server)) - earlier) >= 4


@pytest.mark.deep
def test_a_reverted_site_that_restarts_with_a_lower_retain_keeps_its_new_backups(tmp_path):
    with Site(1) as site:
        server = site.servers[0]
        copy = reverts.copy_disk(server)
        for _ in range(200):
            server.store("key", "value")
        site.extra["backup"] = {"directory": str(tmp_path), "interval": "1s", "retain": 48}
        server.reload()
        wait_backups(server, 2)
        reverts.revert_disk(server, copy)
        earlier = set(backups(tmp_path, server))
        server.start()
        wait_backups(server, 3)
        server.stop()
        later = set(backups(tmp_path, server)) - earlier
        site.extra["backup"] |= {"interval": "1h", "retain": 2}
        server.start()
        wait_for("the listing", lambda: status(server)["Last"])
        assert set(backups(tmp_path, server)) >= later
