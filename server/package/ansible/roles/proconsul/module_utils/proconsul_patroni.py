"""Gives Patroni its settings. Patroni is reloaded, but never started or restarted."""
import json
import os
import re

from ansible.module_utils import proconsul_site
from ansible.module_utils.proconsul_path import read


def debian_path(unit):
    """Returns the configuration that Debian's unit of this name reads, or None."""
    match = re.fullmatch(r"patroni(?:@(.+?))?(?:\.service)?", unit)
    if not match:
        return None
    return "/etc/patroni/%s.yml" % (match.group(1) or "config")


def point_unit(system, unit, directory, shared):
    """Makes the unit's missing configuration a link to the directory. Unlike an override of the
    unit, the link also serves `patronictl -c`. An existing link is never changed, because a running
    Patroni would follow it at its next reload. `shared` says that several clusters name the unit.
    """
    path, directory = debian_path(unit), os.path.normpath(directory)
    if path is None:
        return
    linked = os.path.realpath(path) == os.path.realpath(directory)
    if not os.path.lexists(path) and not shared:
        system.link(path, directory)
        linked = True
    # A unit of this name from another source can read another file.
    command = system.show(unit, "ExecStart")
    if directory not in command and not (linked and path in command):
        system.module.warn(
            "The unit %s does not read %s, so its Patroni may use another token. Start Patroni "
            "with that directory, or correct proconsul_patroni_unit." % (unit, directory)
        )


def set_up(system, settings):
    """`settings` maps each scope of this host to the content of its patroni-SCOPE.yml."""
    params = system.module.params
    shared = len(settings) > 1 and "SCOPE" not in params["patroni_unit"]
    for scope, text in sorted(settings.items()):
        directory = params["patroni_dir"].replace("SCOPE", scope)
        unit = params["patroni_unit"].replace("SCOPE", scope)
        path = os.path.join(directory, "patroni-%s.yml" % scope)
        # A request could start an agent that is stopped.
        if not system.module.check_mode:
            proconsul_site.check_new_token(system.module, os.path.basename(path), text, read(path))
        system.write(path, text, unit, owner="postgres", mode=0o600)
        point_unit(system, unit, directory, shared)
        system.apply(unit, "reload")


def setting(text, name):
    """Returns a string from a generated patroni-SCOPE.yml, which writes it as JSON does."""
    return json.loads(re.search(r'(?m)^ *%s: (".*")$' % name, text).group(1))


def leader_key(text):
    return "%s/%s/leader" % (setting(text, "namespace").strip("/"), setting(text, "scope"))
