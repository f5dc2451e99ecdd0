"""Gives Patroni its settings and its fence. Patroni is reloaded, but never restarted."""
import glob
import json
import os
import re

from ansible.module_utils import proconsul_fence, proconsul_path, proconsul_site
from ansible.module_utils.proconsul_path import read
from ansible.module_utils.proconsul_system import MARK

TLS_DIR = "/etc/patroni"


def debian_path(unit):
    """Returns the configuration that Debian's unit of this name reads, or None."""
    match = re.fullmatch(r"patroni(?:@(.+?))?(?:\.service)?", unit)
    if not match:
        return None
    return "/etc/patroni/%s.yml" % (match.group(1) or "config")


def usual_unit(scope, directory, instances):
    """Returns the unit that already has the cluster's configuration, or else the one for a new
    member. The clusters `instances` leave the unit `patroni` to another."""
    if os.path.realpath(debian_path("patroni")) == os.path.realpath(directory):
        return "patroni"
    instance = "patroni@" + scope
    return instance if scope in instances or os.path.lexists(debian_path(instance)) else "patroni"


def point_unit(system, unit, directory, may_link):
    """Makes the unit's missing configuration a link to the directory. Unlike an override of the
    unit, the link also serves `patronictl -c`. An existing link is never changed, because a running
    Patroni would follow it at its next reload. Only with `may_link` is a link made."""
    path, directory = debian_path(unit), os.path.normpath(directory)
    if path is None:
        return
    linked = os.path.realpath(path) == os.path.realpath(directory)
    if not os.path.lexists(path) and may_link:
        system.link(path, directory)
        linked = True
    # A unit of this name from another source can read another file.
    command = system.show(unit, "ExecStart")
    if directory not in command and not (linked and path in command):
        system.module.warn(
            "The unit %s does not read %s, so its Patroni may use another token. Start Patroni "
            "with that directory, or correct proconsul_patroni_unit." % (unit, directory)
        )


class Member:
    """The unit and the files of one cluster on this host."""

    def __init__(self, params, scope):
        self.directory = os.path.normpath(params["patroni_dir"].replace("SCOPE", scope))
        self.unit = params["patroni_unit"].replace("SCOPE", scope) or usual_unit(
            scope, self.directory, params["patroni_instances"]
        )
        self.part = os.path.join(self.directory, "patroni-%s.yml" % scope)
        # Patroni reads the files in alphabetical order, so any that is added later has precedence.
        self.whole = os.path.join(self.directory, "0-config-%s.yml" % scope)
        self.is_ours = (read(self.whole) or "").startswith(MARK)

    def is_foreign(self, system):
        """Returns whether Patroni has, or may have, a configuration from another source. Even a
        file beside that one would give a running cluster other passwords and rules."""
        pattern, path = glob.escape(self.directory) + "/*.", debian_path(self.unit)
        others = {*glob.glob(pattern + "yml"), *glob.glob(pattern + "yaml")} - {self.part}
        if path and os.path.lexists(path):
            others |= {os.path.realpath(path)} - {os.path.realpath(self.directory)}
        return not self.is_ours and (bool(others) or system.is_active(self.unit))


def foreign_scopes(system, scopes):
    """Returns those of this host's `scopes` whose configuration the role has not written."""
    params = system.module.params
    if not params["patroni_dir"]:
        return []
    return [scope for scope in scopes if Member(params, scope).is_foreign(system)]


def install(system, path, text, unit):
    # A request could start an agent that is stopped.
    if not system.module.check_mode:
        proconsul_site.check_new_token(system.module, os.path.basename(path), text, read(path))
    system.write(path, text, unit, owner="postgres", mode=0o600)


def install_certificates(system, member, scope, files):
    """The generated configuration names these paths, wherever the role installs it."""
    if "server-%s.key" % scope not in files:
        return
    for name in ("database-ca.pem", "server-%s.key" % scope, "server-%s.crt" % scope):
        path = os.path.join(TLS_DIR, name)
        system.write(path, files[name], member.unit, owner="postgres", mode=0o600)


def install_whole(system, member, text):
    # Without this login, Patroni uses the superuser's. With it, Patroni would undo a password that
    # a file of the operator gives the superuser.
    login = re.search(r"(?m)^    superuser:\n((?:      .*\n)+)", text)
    text = text.replace("    rewind:\n" + login[1], "") if login else text
    install(system, member.whole, MARK + text, member.unit)
    if os.path.lexists(member.part) and system.record("removed: " + member.part):
        proconsul_path.remove(member.part)
    programs = re.search(r'(?m)^  bin_dir: "(/[^"\\]*)"$', text)
    if programs and not os.path.isdir(programs[1]) and not system.module.check_mode:
        system.module.warn(
            "The unit %s needs PostgreSQL in %s. Install that version, or correct pg_version in "
            "the description." % (member.unit, programs[1])
        )


def remove_fence(system, scope):
    """Removes a fence that the role has installed. The hook goes first. Patroni's file still has it
    if the host has left the cluster."""
    member = Member(system.module.params, scope)
    if member.is_ours:
        text = proconsul_fence.without_hook(read(member.whole))
        system.write(member.whole, text, member.unit, owner="postgres", mode=0o600)
        system.apply(member.unit, "reload")
    proconsul_fence.remove(system, scope)


def set_up(system, settings, files):
    """`settings` maps each scope of this host to the content of its patroni-SCOPE.yml. A
    config-SCOPE.yml among `files` takes its place, unless a member is configured otherwise. A new
    member with its own password for the REST API would reject the primary's failsafe requests."""
    params = system.module.params
    shared = len(settings) > 1 and "SCOPE" not in params["patroni_unit"]
    may_link = params["links_patroni"] and not shared
    for scope, text in sorted(settings.items()):
        member, complete = Member(params, scope), files.get("config-%s.yml" % scope)
        fence = files.get("fence-%s.conf" % scope)
        is_foreign = scope in params["foreign_scopes"] or member.is_foreign(system)
        if complete and (member.is_ours or not is_foreign):
            install_certificates(system, member, scope, files)
            if fence:
                proconsul_fence.install(system, scope, fence)
            install_whole(system, member, complete)
        else:
            proconsul_fence.follow_token(system, scope, setting(text, "token"))
            install(system, member.part, text, member.unit)
            if complete:
                system.module.warn(
                    "On a host of this cluster, the unit %s has a configuration that the role has "
                    "not written, so this host gets only patroni-%s.yml, and no fence. For an "
                    "existing cluster, delete configure_patroni from the description."
                    % (member.unit, scope)
                )
        # A member that the role starts gets its link only then.
        if params["links_patroni"] or system.is_active(member.unit):
            point_unit(system, member.unit, member.directory, may_link)
        system.apply(member.unit, "reload")
    for scope in proconsul_fence.installed_scopes():
        if "fence-%s.conf" % scope not in files and proconsul_fence.is_ours(scope):
            remove_fence(system, scope)


def setting(text, name):
    """Returns a string from a generated patroni-SCOPE.yml, which writes it as JSON does."""
    return json.loads(re.search(r'(?m)^ *%s: (".*")$' % name, text).group(1))


def leader_key(text):
    return "%s/%s/leader" % (setting(text, "namespace").strip("/"), setting(text, "scope"))
