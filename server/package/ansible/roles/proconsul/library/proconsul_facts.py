#!/usr/bin/python
"""Reports the revision of the host's files, the format and checksum of its package, and whether it
is a server, has a leader, and has a fence. Also lists the clusters whose configuration of Patroni
the role has not written. Changes nothing."""
import re

from ansible.module_utils import proconsul, proconsul_package, proconsul_path, proconsul_site
from ansible.module_utils.basic import AnsibleModule
from ansible.module_utils.proconsul_fence import installed_scopes
from ansible.module_utils.proconsul_patroni import foreign_scopes
from ansible.module_utils.proconsul_system import System


def installed_revision():
    """Returns "" for a new host, and for one that was set up by hand."""
    text = proconsul_path.read(proconsul_site.REVISION_FILE) or ""
    found = re.match(r"[0-9]{1,9}-[0-9a-f]{12}", text)
    return found[0] if found else ""


def main():
    module = AnsibleModule(
        {
            "name": {"required": True},
            "patroni_dir": {"required": True},
            "patroni_unit": {"required": True},
            "patroni_instances": {"required": True, "type": "list", "elements": "str"},
            "patroni_files": {"required": True, "type": "list", "elements": "str"},
        },
        supports_check_mode=True,
    )
    scopes = [re.sub(r".*/patroni-|\.yml$", "", path) for path in module.params["patroni_files"]]
    package = proconsul_package.of_host(module)
    server = (proconsul.CONFIG_DIR / "server.hcl").exists()
    try:
        module.exit_json(
            name=module.params["name"],
            revision=installed_revision(),
            format=package.suffix,
            package=package.installed_checksum(),
            has_program=bool(module.get_bin_path("proconsul")),
            server=server,
            fenced=bool(installed_scopes()),
            foreign_scopes=foreign_scopes(System(module), scopes),
            # A request to the socket unit would start an agent that is stopped.
            serving=server and proconsul.is_running(module) and proconsul_site.has_leader(),
        )
    except (proconsul.Failure, OSError) as error:
        module.fail_json(msg=str(error))


if __name__ == "__main__":
    main()
