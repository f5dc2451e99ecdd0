#!/usr/bin/python
"""Fails if the program in the copy of the package could not use this host's data or files. Changes
nothing, so the installed version keeps serving."""
import os
import re
import tempfile

from ansible.module_utils import proconsul, proconsul_fence, proconsul_package, proconsul_path
from ansible.module_utils.basic import AnsibleModule
from ansible.module_utils.proconsul import CONFIG_DIR

# The feature levels that each release supports. A site cannot go back to a release before these.
LOWEST_LEVELS = {"1.3": 8, "1.4": 8}
HIGHEST_LEVELS = {"1.3": 10, "1.4": 11}


def feature_level():
    """Returns the level that a server's data needs, or 0 if the host has no such data."""
    if not (CONFIG_DIR / "server.hcl").exists():
        return 0
    data_dir = re.search(r'(?m)^data_dir\s*=\s*"(.*)"', proconsul.read_file("site.hcl"))[1]
    path = os.path.join(data_dir, "format")
    text = proconsul_path.read(path) or "0"
    # The agent's user chooses the path, so the message must not quote the content.
    # From level 10 on, the version that wrote the file follows the level.
    found = re.fullmatch(r"([0-9]{1,9})( .*)?\s*", text)
    if not found:
        raise OSError("%s does not contain a feature level" % path)
    return int(found[1])


def check_level(module, version, older):
    level, release = feature_level(), ".".join(version.split(".")[:2])
    if older and level > HIGHEST_LEVELS.get(release, 0):
        advice = "Set proconsul_package to a newer package"
    elif 0 < level < LOWEST_LEVELS.get(release, 0):
        advice = "First deploy the release before it, without feature_level_max"
    else:
        return
    module.fail_json(
        msg="Version %s is not known to read this server's data, which has feature level %d. %s. "
        "See docs/how-to/upgrade.md." % (version, level, advice)
    )


def check_hook(module, program, version):
    scopes = proconsul_fence.installed_scopes()
    if scopes and not proconsul_fence.is_in_program(program):
        module.fail_json(
            msg="Version %s lacks the fence, so Patroni could not promote this member of %s. Set "
            "fence = false, and deploy that with the present package first. For a cluster without "
            "configure_patroni, run `proconsul fence remove`." % (version, ", ".join(scopes))
        )


def check_files(module, package, version):
    """An agent can start at any time after the installation, with the files that it has now."""
    paths = sorted([*CONFIG_DIR.glob("*.hcl"), *CONFIG_DIR.glob("*.json")])
    # Programs in /tmp may not be executable.
    with tempfile.TemporaryDirectory(dir="/var/cache") as root:
        program = package.extract_program(root)
        check_hook(module, program, version)
        os.chmod(root, 0o755)
        # The files belong to the agent's user, and name further files to read.
        command = ["runuser", "-u", "consul", "--", program, "validate", *map(str, paths)]
        status, output, errors = module.run_command(command, expand_user_and_vars=False)
    if status != 0:
        module.fail_json(
            msg="Version %s rejects this host's files: %s. Remove the setting, and deploy that "
            "with the present package first." % (version, (output + errors).strip())
        )


def main():
    module = AnsibleModule({}, supports_check_mode=True)
    package = proconsul_package.of_host(module)
    version = package.copy_version()
    if not version:
        module.fail_json(msg="proconsul_package must be %s for this host." % package.description)
    older = package.is_older(version, package.installed_version())
    if (CONFIG_DIR / "site.hcl").exists():
        try:
            check_level(module, version, older)
        except OSError as error:
            module.fail_json(msg=str(error))
        if older:
            check_files(module, package, version)
    module.exit_json()


if __name__ == "__main__":
    main()
