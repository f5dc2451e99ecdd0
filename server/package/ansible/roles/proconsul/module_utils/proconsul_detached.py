"""Lets a change on this host end even if the run that has begun it is killed."""
import fcntl
import functools
import json
import os
import traceback

from ansible.module_utils.proconsul import Failure

LOCK = "/run/proconsul-role.lock"


@functools.lru_cache(maxsize=None)  # A second call would wait for the first one's lock.
def lock():
    """Waits for the change of an interrupted run. The lock is held until this process and its
    children have ended."""
    fcntl.flock(os.open(LOCK, os.O_CREAT | os.O_RDWR, 0o600), fcntl.LOCK_EX)


def _report(writer, action):
    try:
        outcome = {"result": action()}
    except (Failure, OSError) as error:
        outcome = {"error": str(error)}
    except Exception:
        outcome = {"error": traceback.format_exc()}
    with open(writer, "w", encoding="utf-8") as pipe:
        json.dump(outcome, pipe)


def run_detached(action):
    """Returns the result of action(), or raises Failure. The action runs in a process outside the
    login session, which completes it even if the connection to Ansible is lost."""
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        try:
            os.setsid()
            if os.fork() == 0:
                null = os.open(os.devnull, os.O_RDWR)
                for stream in (0, 1, 2, reader):
                    os.dup2(null, stream)
                _report(writer, action)
        finally:
            os._exit(0)
    os.close(writer)
    os.waitpid(child, 0)
    with open(reader, encoding="utf-8") as pipe:
        outcome = json.loads(pipe.read() or '{"error": "The change was killed. Run it again."}')
    if "error" in outcome:
        raise Failure(outcome["error"])
    return outcome["result"]
