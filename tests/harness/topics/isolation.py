"""Calls a function in private network, mount and PID namespaces, where it can create a Deployment.

Its processes and mounts disappear with those namespaces. Its files are in memory, so that sites do
not compete for the machine's disk."""
import contextlib
import json
import os
import pathlib
import runpy
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import traceback
from collections.abc import Callable, Iterator
from typing import Any, NoReturn

from harness.database import CREATE_TABLE, pg_bin
from harness.host import run_as_owner
from harness.logs import LOGS
from harness.network import run
from harness.process import FAILURES, Process, check_processes
from harness.sources import ROOT

Job = dict[str, Any]

FAILURES_FILE = "failures.txt"  # among the logs, if a process has failed

# pg_rewind needs the checksums. Each copy is a third smaller without template0.
INITDB = f"""
"$0/initdb" --no-sync --data-checksums --username=postgres --auth=trust --wal-segsize=1 pg
"$0/postgres" --single -F -D pg -c exit_on_error=on -c log_checkpoints=off postgres <<END
{CREATE_TABLE}
UPDATE pg_database SET datistemplate = false WHERE datname = 'template0'
DROP DATABASE template0
END
"""
# This shell is process 1. It reaps killed PostgreSQL processes, whose IDs would block a restart.
# It also thaws all volumes, because a process that waits for a frozen one cannot be killed.
INIT = """
trap : INT TERM HUP
"$@"
status=$?
for volume in "$0"/*/hosts/*/device "$0"/*/hosts/*/volume; do
    mountpoint -q "$volume" && fsfreeze --unfreeze "$volume" 2>/dev/null
done
exit $status
"""


@contextlib.contextmanager
def database_template() -> Iterator[str]:
    """Runs initdb once for all sites, and yields the directory to pass to launch()."""
    with tempfile.TemporaryDirectory() as directory:
        command, owner = ["sh", "-ec", INITDB, pg_bin()], run_as_owner(directory)
        subprocess.run(command, cwd=directory, stdout=subprocess.DEVNULL, check=True, **owner)
        yield directory


def launch(
    function: Callable[[Job], Any],
    job: Job,
    template: str | None = None,
    logs: str | os.PathLike[str] | None = None,
) -> Any:
    """Calls `function(job)` in a new process and new namespaces. The job and the result travel as
    JSON. Returns None if any thread has raised an exception, or if a process has failed. The latter
    is also added to the caller's FAILURES. The programs' logs are kept in the directory `logs`."""
    with contextlib.ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory())
        template = template or stack.enter_context(database_template())
        if not logs:
            logs = stack.enter_context(tempfile.TemporaryDirectory())
            stack.callback(shutil.copytree, logs, LOGS.directory() / os.path.basename(logs))
        os.makedirs(logs, exist_ok=True)
        failures = pathlib.Path(logs, FAILURES_FILE)
        failures.unlink(missing_ok=True)
        job = job | {"template": template, "directory": directory, "logs": os.path.abspath(logs)}
        call = [os.getcwd(), sys.path, function.__code__.co_filename, function.__name__, job]
        command = ["unshare", "--net", "--ipc", "--pid", "--mount-proc", "--kill-child"]
        # If this module ran as a file, site.py beside it would hide the standard library's module.
        command += ["sh", "-c", INIT, directory, sys.executable, "-m", __name__, json.dumps(call)]
        options: Job = {"cwd": ROOT + "/tests", "stdout": subprocess.PIPE, "stderr": None}
        process = Process(function.__name__, command, os.devnull, **options)
        process.expect_exit(0, 128 + signal.SIGINT)
        stack.callback(process.wait)  # After an interrupt, process 1 must still thaw the volumes.
        output = process.popen.communicate()[0]
        if failures.exists():
            FAILURES.extend(failures.read_text(encoding="utf-8").splitlines())
            return None
        return json.loads(output or "null")


def run_launched(cwd: str, search_path: list[str], file: str, function: str, job: Job) -> None:
    """The other end of launch(). It adds the ExitStack `cleanup` to the job."""
    ending = threading.Lock()  # Only the first error is reported.

    def end() -> NoReturn:
        """Does not wait for threads, which may be blocked in libpq."""
        check_processes()
        if FAILURES:
            text = "".join(failure + "\n" for failure in FAILURES)
            pathlib.Path(job["logs"], FAILURES_FILE).write_text(text, encoding="utf-8")
        os._exit(0)

    def abort(_: object, error: BaseException | None, *__: object) -> NoReturn:
        with ending:
            traceback.print_exception(error)
            end()

    sys.excepthook, threading.excepthook = abort, lambda failure: abort(None, failure.exc_value)
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    os.chdir(cwd)
    os.umask(0o022)
    os.makedirs("/run/netns", exist_ok=True)
    for path in ("/run/netns", job["directory"]):
        run("mount", "-t", "tmpfs", "-o", "mode=755", "none", path)
    run("mount", "-t", "tmpfs", "none", "/dev/shm")  # A killed PostgreSQL leaves files there.
    sys.path[:], sys.stdout = search_path, sys.stderr
    job["cleanup"] = contextlib.ExitStack()
    result = runpy.run_path(file)[function](job)
    threading.excepthook = lambda failure: None  # The observers fail while their site disappears.
    LOGS.paths.clear()  # The caller keeps the logs.
    job["cleanup"].close()
    with ending:
        print(json.dumps(result), file=sys.__stdout__, flush=True)
        end()


if __name__ == "__main__":
    run_launched(*json.loads(sys.argv[1]))
