#!/usr/bin/python
"""Reports the revision of the host's files, the format and checksum of its package, and whether it
is a server that has a leader. Changes nothing."""
import re

from ansible.module_utils import proconsul, proconsul_package, proconsul_site
from ansible.module_utils.basic import AnsibleModule


def installed_revision():
    """Returns "" for a new host, and for one that was set up by hand."""
    if not proconsul_site.REVISION_FILE.exists():
        return ""
    found = re.match(rb"\d{1,9}-[0-9a-f]{12}", proconsul_site.REVISION_FILE.read_bytes())
    return found[0].decode() if found else ""


def is_serving(module):
    # A request to the socket unit would start an agent that is stopped.
    return (
        (proconsul.CONFIG_DIR / "server.hcl").exists()
        and proconsul.is_running(module)
        and proconsul_site.has_leader()
    )


def main():
    module = AnsibleModule({"name": {"required": True}}, supports_check_mode=True)
    package = proconsul_package.of_host(module)
    try:
        module.exit_json(
            name=module.params["name"],
            revision=installed_revision(),
            format=package.suffix,
            package=package.installed_checksum(),
            serving=is_serving(module),
        )
    except (proconsul.Failure, OSError) as error:
        module.fail_json(msg=str(error))


if __name__ == "__main__":
    main()
