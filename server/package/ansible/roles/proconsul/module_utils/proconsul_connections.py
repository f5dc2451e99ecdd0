"""Checks that a change leaves the hosts able to open new connections to the servers.

Open connections outlast a wrong rpc_allowed_cidrs or certificate, so the site looks healthy until
they break. A run of doctor makes every host open a new connection to the responding server."""
import time

from ansible.module_utils import proconsul
from ansible.module_utils.proconsul import Failure, NotReady

CODES = ("host-cannot-connect", "host-silent", "no-server")
# A busy host can miss one run of doctor.
RUNS_MAX = 3


def failing_hosts(module):
    """Returns {host: finding's code} for the hosts that this host's change can cut off. For a
    server, these are all hosts of the inventory. Raises NotReady."""
    watched = [module.params["name"]]
    if "server.hcl" in module.params["files"]:
        watched = module.params["hosts"]
    path = "/v1/operator/doctor?settle=0s"
    result = proconsul.get(module, path, timeout_s=module.params["timeout"])
    for finding in result["Findings"]:
        # This finding names the responding server if that was too slow to receive all reports.
        if finding["Code"] == "incomplete" and finding.get("Nodes"):
            raise NotReady(finding["Summary"])
    return {
        host: finding["Code"]
        for finding in result["Findings"]
        if finding["Code"] in CODES
        for host in finding["Nodes"]
        if host in watched
    }


class Connections:
    """Records the state before a change. The change may be a repair, so check() ignores the hosts
    that fail already. If doctor cannot run, check() passes and the operator gets a warning."""

    def __init__(self, module):
        self.module = module
        try:
            self.before = failing_hosts(module)
        except NotReady as error:
            self.before = None
            module.warn("%s: new connections are not checked: %s" % (module.params["name"], error))

    def find_problem(self):
        """Returns a text for the operator, or "" if no further host fails."""
        try:
            failing = failing_hosts(self.module)
        except NotReady as error:
            return str(error)
        return ", ".join(
            "%s (%s)" % (host, failing[host]) for host in sorted(failing) if host not in self.before
        )

    def check(self):
        """Raises Failure if the change has cut off a host."""
        if self.before is None:
            return
        deadline = time.monotonic() + self.module.params["timeout"]
        for _ in range(RUNS_MAX):
            problem = self.find_problem()
            if not problem:
                return
            if time.monotonic() > deadline:
                break
            time.sleep(1)
        raise Failure("New connections to the servers fail after the change: " + problem)
