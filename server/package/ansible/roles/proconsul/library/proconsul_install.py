#!/usr/bin/python
"""Installs the copy of the Debian package, unless the host has that version."""
from ansible.module_utils import proconsul_package
from ansible.module_utils.basic import AnsibleModule
from ansible.module_utils.proconsul import Failure
from ansible.module_utils.proconsul_system import System


def main() -> None:
    module = AnsibleModule({}, supports_check_mode=True)
    system, package = System(module), proconsul_package.of_host(module)
    version = package.copy_version()
    try:
        if package.installed_version() != version and system.record(
            "installed: proconsul " + version
        ):
            # A host's settings can make apt keep an installed version, and still succeed.
            system.apt_install("--allow-downgrades", "-o", "APT::Get::Upgrade=true", package.copy)
            if package.installed_version() != version:
                raise Failure("apt-get did not install proconsul " + version)
    except (Failure, OSError) as error:
        module.fail_json(msg=str(error))
    module.exit_json(**system.result())


if __name__ == "__main__":
    main()
