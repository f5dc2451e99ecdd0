"""Tests that destructive.py notices each kind of violation."""
import pytest

from destructive import check_file, files

pytestmark = pytest.mark.default

PAGE = "README.md"
SOURCE = "server/example.c"
CHECK = "Continue only if\nit **streams**.\n"
COMMAND = "```sh\n# Rebuild it.\npatronictl reinit shop db-13 --force\n```\n"
LOSS = "This deletes its data.\n"
HEADING = "## Next\n"
ENTRY = {"command": "reinit shop db-13 --force", "check": "if it streams", "loss": "deletes its"}


def problems(text, *entries, path=PAGE):
    return "\n".join(check_file(path, text, entries))


def block(script):
    return "```sh\n%s\n```\n" % script


def test_a_command_with_its_check_and_its_loss_passes():
    assert problems(CHECK + COMMAND + LOSS, ENTRY) == ""


@pytest.mark.parametrize(
    "text, problem",
    [
        (COMMAND + LOSS, "does not stand before"),
        (COMMAND + CHECK + LOSS, "does not stand before"),
        (CHECK + HEADING + COMMAND + LOSS, "does not stand before"),
        (CHECK + COMMAND, "is not stated"),
        (CHECK + COMMAND + HEADING + LOSS, "is not stated"),
        (CHECK + LOSS, "matches no destructive command"),
        (CHECK + COMMAND + LOSS + COMMAND, "no entry lists"),
    ],
)
def test_a_page_that_differs_from_its_entry_fails(text, problem):
    assert problem in problems(text, ENTRY)


@pytest.mark.parametrize("change", [{"check": ""}, {"loss": " "}, {"mention": "Both."}])
def test_an_incomplete_entry_fails(change):
    assert "an entry needs" in problems(CHECK + COMMAND + LOSS, ENTRY | change)


@pytest.mark.parametrize(
    "command",
    [
        "rm -r /var/lib/postgresql/patroni",
        "patronictl reinit shop db-13",
        "patronictl -c config.yml \\\n    failover --candidate db-12",
        "patronictl switchover --force",
        "kill -9 1234",
        "pkill postgres",
        "systemctl kill patroni",
        "pg_ctl -D data stop",
        "pg_resetwal data",
        "proconsul leave",
        "proconsul force-leave db-13",
        "proconsul operator raft remove-peer -id 1",
        "proconsul snapshot restore backup.snap",
        "proconsul kv delete key",
        "proconsul session destroy ID",
        "proconsul services deregister -id shop",
        "proconsul site remove db-13",
        "curl -X DELETE localhost",
        "DROP TABLE t",
        "TRUNCATE t",
        "SELECT pg_terminate_backend(1)",
        "podman-compose down -v",
        "apt-get purge proconsul",
    ],
)
def test_a_new_command_is_found_in_every_kind_of_text(command):
    for text in (
        block(command),
        "```console\nroot@db-13# %s\n```\n" % command,
        "| It fails. | Run `%s`. |\n" % command,
        "Then run `%s`.\n" % command,
    ):
        assert "no entry lists" in problems(text)


@pytest.mark.parametrize(
    "text", ["Empty its\n`data_dir`.", "Move its data away.", "Delete `raft/damaged`."]
)
def test_a_deletion_in_prose_is_found(text):
    assert "no entry lists" in problems(text)


def test_a_prohibition_and_the_output_of_a_command_need_no_entry():
    assert problems("Do not run `proconsul leave`, and never empty `data_dir`.") == ""
    assert problems("```console\nroot@db-13# proconsul status\nRun force-leave.\n```\n") == ""


@pytest.mark.parametrize(
    "path, text",
    [
        (SOURCE, 'if (c == \'"\') say("Run patronictl re"\n    "init.");'),
        ("server/example.py", 'fail(f"Run patronictl reinit {name}.")'),
        ("server/example.js", "alert(`Run patronictl reinit ${name}.`);"),
        ("server/example.yml", "msg: Run patronictl reinit."),
        ("server/postinst", 'echo "Run patronictl reinit." >&2'),
        ("docs/how-to/alerts.yml", "summary: Run patronictl reinit."),
    ],
)
def test_a_new_command_is_found_in_a_message(path, text):
    assert "no entry lists" in problems(text, path=path)


def test_the_loss_must_be_in_the_same_message():
    entry = ENTRY | {"command": "reinit"}
    advice, loss = '"Run reinit if it streams. "', '"That deletes its data."'
    assert problems("say(%s\n%s);" % (advice, loss), entry, path=SOURCE) == ""
    help_text = '{.name = "x", .about = %s, .examples = %s}' % (loss, advice)
    assert problems(help_text, entry, path=SOURCE) == ""
    assert "is not stated" in problems("say(%s); say(%s);" % (advice, loss), entry, path=SOURCE)
    assert "is not stated" in problems("/* %s */ say(%s);" % (loss, advice), entry, path=SOURCE)


@pytest.mark.parametrize(
    "script",
    [
        "kill -INT $(head -n 1 postmaster.pid)",
        "kill `cat postmaster.pid`",
        'pid=$(head -n 1 postmaster.pid)\nkill -INT "$pid"',
        "read -r pid <postmaster.pid\nkill ${pid}",
        "head -n 1 postmaster.pid | xargs kill",
        "pkill -F postmaster.pid",
    ],
)
def test_a_process_id_from_a_file_fails_despite_an_entry(script):
    entry = {"command": script, "harmless": "No reason is good enough."}
    assert problems(block(script), entry).startswith("a process ID from a file")


@pytest.mark.parametrize(
    "script",
    [
        "until curl -f localhost; do sleep 1; done",
        "while [ -e postmaster.pid ]\ndo\n    sleep 1\ndone",
        "until curl localhost |\n    grep 8300; do sleep 1; done",
        "until timeout 5 curl -f localhost; do sleep 1; done",
        "timeout 5 sh -c 'true'; while true; do sleep 1; done",
    ],
)
def test_a_loop_without_a_bound_fails(script):
    assert "can wait for ever" in problems(block(script))


@pytest.mark.parametrize(
    "script",
    [
        "timeout 60 sh -c 'until curl -f localhost; do sleep 1; done'",
        'while [ "$(date +%s)" -lt $deadline ]; do sleep 1; done',
        "ls | while read -r name; do echo $name; done",
    ],
)
def test_a_bounded_loop_passes(script):
    assert problems(block(script)) == ""


def test_the_manual_and_the_program_are_searched():
    assert files() >= {
        "README.md",
        "docs/how-to/alerts.yml",
        "docs/runbooks/replica-down.md",
        "docs/tutorial/patroni.md",
        "server/api/ui/keys.js",
        "server/diagnostics/patroni/patroni_reasons.h",
    }


def test_a_process_id_from_a_file_fails_in_a_message():
    entry = {"command": "kill -9", "harmless": "No reason is good enough."}
    text = 'print(f"Try kill -9 $(cat {run}/server.pid)")'
    assert problems(text, entry, path="server/example.py").startswith("a process ID from a file")
