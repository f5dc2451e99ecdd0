"""The output of `proconsul site apply`: a line for each host and step, with the changes below it.
It shows no arguments and no raw results, at any verbosity."""
import re
from typing import Any, Dict, List

from ansible import constants
from ansible.plugins.callback import CallbackBase

DOCUMENTATION = """
name: proconsul_steps
type: stdout
short_description: a line for each host and step
description: [Prints the steps of the role proconsul.]
"""

# What to do about the failures that come from Ansible. The role's own messages say that themselves.
REMEDIES = {
    "Host key verification failed": "Log in once with ssh, to check and accept the host's key.",
    "Permission denied (": "Give your SSH key to the host, or name the user with `-- --user NAME`.",
    "sudo password": "Add `-- --ask-become-pass`.",
    "sudo: not found": "Install sudo on the host, or log in as root with `-- --user root`.",
    "not in the sudoers": "Let this user run sudo, or name another with `-- --user NAME`.",
    "interpreter": "Install python3 on the host.",
    "Failed to connect": "Start the host, or replace it with `proconsul site add -replace NAME`. "
    "docs/how-to/ansible.md says how to skip a host that is down.",
}
# A host chooses parts of the messages, and must not control the terminal.
CONTROL_CHARACTERS = re.compile(r"[\x00-\x09\x0b-\x1f\x7f-\x9f]")


def cause_of(result: Dict[str, Any]) -> str:
    parts = [result.get(key) for key in ("msg", "stderr", "module_stderr", "module_stdout")]
    cause = "\n".join(str(part).strip() for part in parts if part) or "The step gave no reason."
    remedies = [remedy for sign, remedy in REMEDIES.items() if sign in cause]
    return "\n".join([cause, *remedies[:1]])


def changes_of(result: Dict[str, Any]) -> List[str]:
    diff = result.get("diff")
    return str(diff.get("prepared", "")).splitlines() if isinstance(diff, dict) else []


class CallbackModule(CallbackBase):
    CALLBACK_VERSION, CALLBACK_TYPE, CALLBACK_NAME = 2.0, "stdout", "proconsul_steps"

    def show(self, text: str, color: Any = None) -> None:
        self._display.display(CONTROL_CHARACTERS.sub(" ", text), color=color)

    def show_step(self, result: Any, outcome: str, details: List[str], color: Any) -> None:
        host = result._task.delegate_to or result._host.get_name()
        if "{{" in host:
            host = result._host.get_name()
        lines = ["%s: %s: %s" % (host, result._task.name, outcome)]
        self.show("\n    ".join(lines + details), color)
        self._handle_warnings(result._result)

    def v2_runner_on_ok(self, result: Any) -> None:
        if result._task.action.endswith(("include_tasks", "set_fact")):
            return  # These do nothing on a host.
        if not result._result.get("changed"):
            self.show_step(result, "ok", [], None)
        else:
            outcome = "would change" if result._task.check_mode else "changed"
            self.show_step(result, outcome, changes_of(result._result), constants.COLOR_CHANGED)
        if result._result.get("summary"):
            self.show("\n%s\n\n" % result._result["summary"])

    def v2_runner_on_failed(self, result: Any, ignore_errors: bool = False) -> None:
        if not ignore_errors:
            details = cause_of(result._result).splitlines()
            self.show_step(result, "FAILED", details, constants.COLOR_ERROR)

    def v2_runner_on_unreachable(self, result: Any) -> None:
        details = cause_of(result._result).splitlines()
        self.show_step(result, "UNREACHABLE", details, constants.COLOR_UNREACHABLE)

    def v2_playbook_on_stats(self, stats: Any) -> None:
        if not stats.failures and not stats.dark:
            hosts = ", ".join(sorted(host for host, count in stats.changed.items() if count))
            self.show("Hosts with changes: %s." % (hosts or "none"))
