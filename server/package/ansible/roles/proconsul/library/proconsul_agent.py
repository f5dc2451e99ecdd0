#!/usr/bin/python
"""Starts or reloads the agent, restarts it while the quorum is safe, or waits until it is ready.

A start or a restart installs `files` and the newest program, and makes the socket unit follow the
files. If the agent then fails, the same process restores all three and starts it again.
A reload keeps `files` only if the agent applies them all. A reload or a restart is also undone if
it cuts off one of `hosts`, which are the names in the inventory."""
import concurrent.futures
import os
import re
import time

from ansible.module_utils import proconsul, proconsul_change, proconsul_program, proconsul_site
from ansible.module_utils import proconsul_detached, proconsul_socket
from ansible.module_utils.basic import AnsibleModule
from ansible.module_utils.proconsul import SERVICE, SOCKET, Failure, NotReady
from ansible.module_utils.proconsul_change import check_ready
from ansible.module_utils.proconsul_connections import Connections

# A report can predate a restart or a failure. It counts only if it holds for this long.
STEADY_S = 2


class NoQuorum(NotReady):
    """The site has a leader, but would lose it without this host."""


def check_quorum(module):
    """The servers other than this host must be a quorum. A site with fewer than three servers
    cannot keep one, so its other server must be healthy."""
    if not proconsul.is_server(module):
        # The leader responds to a consistent read only while a quorum follows it.
        proconsul.get(module, "/v1/health/node/%s?consistent" % module.params["name"])
        return
    servers = proconsul.get(module, "/v1/operator/autopilot/health")["Servers"]
    voters = [server for server in servers if server["Voter"]]
    # A host that is being renamed is listed under its old name, but keeps its ID.
    name = module.params["name"]
    node_id = proconsul.get(module, "/v1/agent/self")["Config"]["NodeID"]
    others = [server for server in voters if server["Name"] != name and server["ID"] != node_id]
    healthy = [server["Name"] for server in others if server["Healthy"]]
    needed = len(voters) // 2 + 1
    if re.search(r"(?m)^bootstrap_expect = [12]$", module.params["files"].get("server.hcl", "")):
        needed = min(needed, len(others))
    if len(healthy) < needed:
        raise NoQuorum(
            "the other healthy servers (%s) are no quorum of the %d voters"
            % (", ".join(healthy) or "none", len(voters))
        )


def is_needed_for_quorum(module):
    """Returns false if that is unknown, because an agent without a leader serves nobody."""
    try:
        check_quorum(module)
    except NotReady as error:
        return isinstance(error, NoQuorum) and "server.hcl" in module.params["files"]
    return False


def check_nothing(module):
    """An agent that was down may have to wait for servers that start after it."""


def wait(module, check, steady_s):
    """Waits until `check` has passed for `steady_s` seconds. Raises NotReady at the timeout."""
    started = passing_since = time.monotonic()
    while True:
        try:
            check(module)
            if time.monotonic() - passing_since >= steady_s:
                return
        except NotReady:
            passing_since = time.monotonic()
            if passing_since - started > module.params["timeout"]:
                raise
        time.sleep(0.5)


def reported_error(module):
    """Returns the reason for its exit that the agent has given to systemd, or "". systemd forgets
    the reason each time it tries to start the agent again."""
    for _ in range(5):
        text = proconsul.unit_state(module, SERVICE)["StatusText"]
        if text.startswith("Error starting agent"):
            return text
        time.sleep(0.05)
    return ""


def launch(module, reopen, with_socket=True):
    """Starts or restarts the agent, and returns its process id. Patroni's requests wait in the
    socket unit meanwhile, unless `reopen` is true. Raises Failure."""
    try:
        if reopen or proconsul.unit_state(module, SOCKET)["ActiveState"] != "active":
            proconsul.systemctl(module, "daemon-reload")
            # The socket unit cannot start while the agent holds the ports.
            proconsul.systemctl(module, "stop", SOCKET, SERVICE)
            units = [SOCKET, SERVICE] if with_socket else [SERVICE]
            proconsul.systemctl(module, "start", *units, timeout_s=module.params["timeout"])
        else:
            proconsul.systemctl(module, "restart", SERVICE, timeout_s=module.params["timeout"])
    except Failure as error:
        raise Failure(reported_error(module) or str(error))
    return proconsul.unit_state(module, SERVICE)["MainPID"]


def supervise(module, pid, check):
    """Waits until `check` passes. Raises Failure at the timeout, or as soon as the process ends."""
    # The check needs a thread, because the socket unit keeps a request to a dead agent waiting.
    waiting = concurrent.futures.ThreadPoolExecutor(1).submit(wait, module, check, STEADY_S)
    while not concurrent.futures.wait([waiting], 0.1).done:
        if not os.path.exists("/proc/%s/exe" % pid):
            raise Failure("The agent has exited after its start")
    try:
        waiting.result()
    except NotReady as error:
        raise Failure("The agent is not ready after %d s: %s" % (module.params["timeout"], error))


class Attempt:
    """One start of the agent with the new files and the newest program. `check` must then pass, and
    so must the check of `connections`, if given."""

    def __init__(self, module, check, connections=None):
        self.module, self.check, self.connections = module, check, connections
        self.changes = proconsul_change.plan(module.params["files"])
        self.previous_files = proconsul_change.current(self.changes)
        self.previous_drop_in = proconsul_socket.read()
        socket = proconsul.unit_state(module, SOCKET)
        if proconsul.is_running(module):
            self.had_socket = socket["ActiveState"] == "active"
        else:
            self.had_socket = socket["UnitFileState"] == "enabled"
        self.new_host = proconsul.read_file("site.hcl") is None
        self.new_program = proconsul_program.is_held_back()
        self.came_up = self.was_ready = False

    def run(self):
        """Raises Failure, with the result of the undo."""
        try:
            proconsul_change.write(self.changes)
            drop_in = proconsul_change.validate(self.module)
        except (Failure, OSError):
            proconsul_change.write(self.previous_files)
            raise
        since = time.time()
        try:
            proconsul_program.use_newest()
            pid = launch(self.module, reopen=proconsul_socket.write(drop_in))
            self.came_up = True
            supervise(self.module, pid, self.check)
            self.was_ready = True
            if self.connections:
                self.connections.check()
        except (Failure, OSError) as error:
            until = time.time()
            outcome = self.undo()
            messages = proconsul.last_messages(self.module, since, until)
            raise Failure("\n".join([str(error), outcome, messages]).strip())
        proconsul.systemctl(self.module, "enable", SOCKET, SERVICE)
        proconsul_program.forget_previous()

    def undo(self):
        """Returns the outcome, as a sentence for the operator."""
        try:
            proconsul_change.write(self.previous_files)
            # The check of the connections also fails if another server has died meanwhile.
            if self.was_ready and is_needed_for_quorum(self.module):
                return self.undo_without_restart()
            reopen = proconsul_socket.write(self.previous_drop_in) or not self.had_socket
            if self.new_host:
                proconsul.systemctl(self.module, "daemon-reload")
                proconsul.systemctl(self.module, "stop", SOCKET, SERVICE)
                return "The new files are removed, and the agent is stopped."
            if self.new_program:
                return self.undo_program(reopen)
            self.start_again(reopen)
            return "The previous files are restored, and the agent runs again."
        except (Failure, OSError) as error:
            return "THE AGENT ALSO FAILS WITH THE PREVIOUS FILES: %s" % error

    def undo_without_restart(self):
        proconsul_program.forget_previous()
        proconsul_change.reload(self.module)
        return (
            "The previous files are restored and reloaded. The agent was not restarted, because "
            "the other servers are no quorum. Repair them, and run the playbook again."
        )

    def undo_program(self, reopen):
        proconsul_program.use_previous()
        try:
            self.start_again(reopen)
            return "The previous files and program are restored, and the agent runs again."
        except Failure as error:
            if not self.came_up:
                raise
            # The servers can raise the feature level as soon as the last one runs the new program.
            # The previous program then refuses the data, or the other servers refuse it.
            proconsul_program.use_newest()
            self.start_again(reopen)
            proconsul_program.forget_previous()
            return (
                "The previous files are restored, and the agent runs again. It keeps the new "
                "program, because the previous one no longer works: %s" % error
            )

    def start_again(self, reopen):
        supervise(self.module, launch(self.module, reopen, self.had_socket), self.check)


def start(module):
    if not proconsul.is_running(module):
        proconsul_detached.run_detached(Attempt(module, check_nothing).run)
    elif proconsul_change.plan(module.params["files"]) or proconsul_program.is_held_back():
        raise Failure("The agent has started by itself during this run. Run the playbook again.")


def restart(module):
    try:
        wait(module, check_quorum, STEADY_S)
    except NotReady as error:
        raise Failure("The agent was not restarted: %s. Run `proconsul doctor`." % error)
    proconsul_site.check_host_token(module)
    proconsul_detached.run_detached(Attempt(module, check_ready, Connections(module)).run)


def try_reload(module, connections):
    """Returns whether the new files are kept. Raises Failure, with the result of the undo."""
    changes = proconsul_change.plan(module.params["files"])
    previous = proconsul_change.current(changes)

    def undo():
        proconsul_change.write(previous)
        proconsul_change.reload(module)

    try:
        proconsul_change.write(changes)
        if proconsul_change.reload(module):
            connections.check()
            return True
    except (Failure, OSError) as error:
        try:
            undo()
        except (Failure, OSError) as second:
            raise Failure("%s\nTHE AGENT ALSO REJECTS THE PREVIOUS FILES: %s" % (error, second))
        raise Failure("%s\nThe previous files are restored, and the agent uses them." % error)
    undo()  # A restart will install the files.
    return False


def reload(module):
    connections = Connections(module)
    return proconsul_detached.run_detached(lambda: try_reload(module, connections))


def main():
    module = AnsibleModule(
        {
            "name": {"required": True},
            "state": {"required": True, "choices": ["started", "reloaded", "restarted", "ready"]},
            "files": {"type": "dict", "no_log": True},
            "hosts": {"type": "list", "elements": "str"},
            "token": {"required": True, "no_log": True},
            "timeout": {"required": True, "type": "int"},
        },
        supports_check_mode=True,
    )
    name, state = module.params["name"], module.params["state"]
    changed = state != "ready"
    if module.check_mode:
        module.exit_json(changed=changed)
    try:
        proconsul_detached.lock()
        if state == "started":
            start(module)
        elif state == "reloaded":
            changed = reload(module)
        elif state == "restarted":
            restart(module)
        else:
            wait(module, check_ready, 0)
    except NotReady as error:
        module.fail_json(msg="%s is not ready: %s. Run `proconsul doctor`." % (name, error))
    except (Failure, OSError) as error:
        module.fail_json(msg="%s: %s" % (name, error))
    module.exit_json(changed=changed)


if __name__ == "__main__":
    main()
