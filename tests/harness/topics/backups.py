"""Configures and observes the servers' scheduled backups."""
import pathlib
from typing import Any

from harness.agent import PATIENT, Agent
from harness.site import Site
from harness.waiting import wait_for


def scheduled(directory: str | pathlib.Path, size: int = 1, **more: Any) -> Site:
    backup = {"directory": str(directory), "interval": "1s", "retain": 2, **more}
    return Site(size, {**PATIENT, "backup": backup})


def status(server: Agent) -> Any:
    vitals = server.get_json("/v1/operator/vitals")
    return next(one["Backup"] for one in vitals if one["Name"] == server.name)


def backups(directory: str | pathlib.Path, server: Agent) -> list[pathlib.Path]:
    return sorted(pathlib.Path(directory).glob("*-%s-*.snap" % server.name))


def wait_backups(server: Agent, count: int = 1) -> None:
    """Waits for so many more backups."""
    before = server.log().count("saved and verified a backup")
    wait_for(
        "a backup", lambda: server.log().count("saved and verified a backup") >= before + count
    )


def change(server: Agent, **settings: Any) -> None:
    server.site.extra["backup"].update(settings)
    assert server.reload()[0] == 200
