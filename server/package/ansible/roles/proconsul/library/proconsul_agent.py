#!/usr/bin/python
"""Starts the agent, restarts it while the quorum is safe, or waits until it is ready."""
import time

from ansible.module_utils import proconsul
from ansible.module_utils.basic import AnsibleModule
from ansible.module_utils.proconsul import CONFIG_DIR, SERVICE, SOCKET, NotReady

# A report can predate a restart or a failure. It counts only if it holds for this long.
STEADY_S = 2


def voters(module):
    report = proconsul.get(module, "/v1/operator/autopilot/health")
    return [server for server in report["Servers"] if server["Voter"]]


def check_quorum(module):
    """The servers other than this host must be a quorum."""
    servers, name = voters(module), module.params["name"]
    others = [server["Name"] for server in servers if server["Healthy"] and server["Name"] != name]
    if len(others) <= len(servers) // 2:
        raise NotReady(
            "the other healthy servers (%s) are no quorum of the %d voters"
            % (", ".join(others) or "none", len(servers))
        )


def check_ready(module):
    """The agent must reach the leader and be in the catalog. A server must be a healthy voter."""
    checks = proconsul.get(module, "/v1/health/node/%s?consistent" % module.params["name"])
    if ("serfHealth", "passing") not in [(check["CheckID"], check["Status"]) for check in checks]:
        raise NotReady("the catalog does not list it as alive")
    if (CONFIG_DIR / "server.hcl").exists():
        # The server that this one replaces can have the same name.
        node_id = proconsul.get(module, "/v1/agent/self")["Config"]["NodeID"]
        if not any(server["Healthy"] and server["ID"] == node_id for server in voters(module)):
            raise NotReady("it is not a healthy voter")


def wait(module, check, failure, steady_s):
    """Waits until `check` has passed for `steady_s` seconds. The module fails at its timeout."""
    started = passing_since = time.monotonic()
    while True:
        try:
            check(module)
            if time.monotonic() - passing_since >= steady_s:
                return
        except NotReady as error:
            passing_since = time.monotonic()
            if passing_since - started > module.params["timeout"]:
                name = module.params["name"]
                module.fail_json(msg="%s %s: %s. Run `proconsul doctor`." % (name, failure, error))
        time.sleep(0.5)


def start(module):
    proconsul.systemctl(module, "enable", SOCKET, SERVICE)
    if not proconsul.is_running(module):
        proconsul.systemctl(module, "start", SOCKET, SERVICE)


def restart(module):
    wait(module, check_quorum, "was not restarted", STEADY_S)
    if proconsul.unit_state(module, SOCKET)["ActiveState"] == "active":
        proconsul.systemctl(module, "restart", SERVICE)
    else:
        # The socket unit cannot start while the agent holds the ports.
        proconsul.systemctl(module, "stop", SERVICE)
        proconsul.systemctl(module, "start", SOCKET, SERVICE)
    wait(module, check_ready, "is not ready after its restart", STEADY_S)


def main():
    module = AnsibleModule(
        {
            "name": {"required": True},
            "state": {"required": True, "choices": ["started", "restarted", "ready"]},
            "token": {"no_log": True},
            "timeout": {"type": "int"},
        },
        supports_check_mode=True,
    )
    state = module.params["state"]
    if module.check_mode:
        module.exit_json(changed=state != "ready")
    if state == "started":
        start(module)
    elif state == "restarted":
        restart(module)
    else:
        wait(module, check_ready, "is not ready", 0)
    module.exit_json(changed=state != "ready")


if __name__ == "__main__":
    main()
