"""Helpers for the tests of an agent's services and checks across restarts and failures."""
from harness.agent import Agent, Config
from harness.waiting import wait_for

SCRIPTS: Config = {"enable_local_script_checks": True, "leave_on_terminate": False}


def scripted(name: str, script: str = "true") -> Config:
    """Returns the definition of a service whose check runs `script` every second."""
    check = {"args": ["sh", "-c", script], "interval": "1s", "timeout": "10m"}
    return {"name": name, "check": check}


def statuses(agent: Agent) -> dict[str, str]:
    """Returns {ID: status} for the checks that the catalog has for the agent's node."""
    checks = agent.site.servers[0].get_json("/v1/health/node/" + agent.name)
    return {check["CheckID"]: check["Status"] for check in checks}


def wait_failed(agent: Agent) -> None:
    wait_for("the node's failure", lambda: statuses(agent)["serfHealth"] == "critical", 90)


def restart(agent: Agent) -> None:
    """Restarts an agent, and waits until it reaches the servers."""
    agent.stop()
    agent.start()
    agent.store("restarted", "yes")
