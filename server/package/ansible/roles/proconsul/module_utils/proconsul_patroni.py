"""Gives Patroni its settings. Patroni is reloaded, but never started or restarted."""
import glob
import json
import os
import re

from ansible.module_utils import proconsul_path, proconsul_site
from ansible.module_utils.proconsul_path import read

# The first line of a complete configuration that the role has written.
MARK = "# Installed by the Ansible role proconsul, which replaces this file.\n"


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


def is_configured_otherwise(system, unit, directory, part):
    """Returns whether Patroni has, or may have, a configuration from another source. Even a file
    beside that one would give a running cluster other passwords and rules. `part` is the path of
    the role's patroni-SCOPE.yml."""
    pattern, path = glob.escape(directory) + "/*.", debian_path(unit)
    others = {*glob.glob(pattern + "yml"), *glob.glob(pattern + "yaml")} - {part}
    if path and os.path.lexists(path) and os.path.realpath(path) != os.path.realpath(directory):
        others.add(path)
    return bool(others) or system.is_active(unit)


def install(system, path, text, unit):
    # A request could start an agent that is stopped.
    if not system.module.check_mode:
        proconsul_site.check_new_token(system.module, os.path.basename(path), text, read(path))
    system.write(path, text, unit, owner="postgres", mode=0o600)


def set_up(system, settings, files):
    """`settings` maps each scope of this host to the content of its patroni-SCOPE.yml. A
    config-SCOPE.yml among `files` takes its place, unless Patroni is configured otherwise."""
    params = system.module.params
    shared = len(settings) > 1 and "SCOPE" not in params["patroni_unit"]
    for scope, text in sorted(settings.items()):
        directory = os.path.normpath(params["patroni_dir"].replace("SCOPE", scope))
        unit = params["patroni_unit"].replace("SCOPE", scope)
        part = os.path.join(directory, "patroni-%s.yml" % scope)
        # Patroni reads the files in alphabetical order, so any that is added later has precedence.
        whole = os.path.join(directory, "0-config-%s.yml" % scope)
        complete = files.get("config-%s.yml" % scope)
        is_ours = (read(whole) or "").startswith(MARK)
        if complete and (is_ours or not is_configured_otherwise(system, unit, directory, part)):
            install(system, whole, MARK + complete, unit)
            if os.path.lexists(part) and system.record("removed: " + part):
                proconsul_path.remove(part)
        else:
            install(system, part, text, unit)
            if complete:
                system.module.warn(
                    "The unit %s has a configuration that the role has not written, so it gets "
                    "only patroni-%s.yml. For an existing cluster, delete configure_patroni from "
                    "the description." % (unit, scope)
                )
        point_unit(system, unit, directory, shared)
        system.apply(unit, "reload")


def setting(text, name):
    """Returns a string from a generated patroni-SCOPE.yml, which writes it as JSON does."""
    return json.loads(re.search(r'(?m)^ *%s: (".*")$' % name, text).group(1))


def leader_key(text):
    return "%s/%s/leader" % (setting(text, "namespace").strip("/"), setting(text, "scope"))
