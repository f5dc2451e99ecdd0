"""Installs and removes the fence of a Patroni member. Patroni must have the hook only while the
fence runs, so the callers start the fence before they add the hook, and remove it afterwards."""
import glob
import os
import re
import subprocess
from typing import List

from ansible.module_utils import proconsul_path, proconsul_site
from ansible.module_utils.proconsul import Failure
from ansible.module_utils.proconsul_path import read
from ansible.module_utils.proconsul_system import MARK, System

PATH, UNIT = "/etc/patroni/fence-%s.conf", "proconsul-fence@%s.service"
# A reload applies only these settings.
SECRETS = re.compile(r"(?m)^(?:token|key) *= .*\n")
TOKEN = re.compile(r'"site:patroni:[^"]*"')
# The two forms of the hook in a generated configuration. The second has a command of the operator.
HOOK_ALONE = re.compile(r'(?m)^  pre_promote: "proconsul fence hook .*\n')
HOOK_PREFIX = re.compile(r"""sh -c '\\"\$@\\" && exec proconsul fence hook [^']*' sh """)


def installed_scopes() -> List[str]:
    """Returns the clusters that have a fence on this host, whoever has installed it."""
    names = map(os.path.basename, glob.glob(PATH % "*"))
    return sorted(name[len("fence-") : -len(".conf")] for name in names)


def is_ours(scope: str) -> bool:
    return (read(PATH % scope) or "").startswith(MARK)


def is_in_program(program: str) -> bool:
    """Returns whether this version of Proconsul can run the hook."""
    quiet = subprocess.DEVNULL
    return subprocess.call([program, "fence", "-h"], stdout=quiet, stderr=quiet) == 0


def without_hook(text: str) -> str:
    return HOOK_PREFIX.sub("", HOOK_ALONE.sub("", text))


def _write(system: System, scope: str, text: str) -> None:
    path, unit = PATH % scope, UNIT % scope
    present = read(path)
    if not system.module.check_mode:
        proconsul_site.check_new_token(system.module, os.path.basename(path), text, present)
    # A restart has its own record, so that a later run completes an interrupted one.
    restart = unit + ".restart"
    reloads = SECRETS.sub("", present or "") == SECRETS.sub("", text)
    system.write(path, text, unit if reloads else restart, owner="postgres", mode=0o600)
    system.apply(unit, "restart", restart)
    system.apply(unit, "reload")


def install(system: System, scope: str, text: str) -> None:
    """Returns once the fence runs with this file. Raises Failure."""
    if not system.module.check_mode and not is_in_program("proconsul"):
        raise Failure(
            "The installed Proconsul lacks the fence, so Patroni could not promote this member of "
            "%s. Set proconsul_package to 1.4 or later, or set fence = false." % scope
        )
    _write(system, scope, MARK + text)
    system.start(UNIT % scope)


def follow_token(system: System, scope: str, token: str) -> None:
    """Gives Patroni's new token to a fence that `proconsul fence install` has set up."""
    present = read(PATH % scope) or ""
    if TOKEN.search(present):
        _write(system, scope, TOKEN.sub(lambda _: '"%s"' % token, present))


def remove(system: System, scope: str) -> None:
    """The file goes last, because it shows that Patroni may still have the hook."""
    if system.record("removed: " + PATH % scope):
        system.run("systemctl", "disable", "--now", UNIT % scope)
        proconsul_path.remove(PATH % scope)
