"""Reads the state of the Debian package."""
import os

COPY = "/var/cache/proconsul.deb"  # tasks/package.yml installs this file.


def copy_version(module):
    """Returns the version of the copy, or "" if it is not a package."""
    return module.run_command(["dpkg-deb", "--field", COPY, "Version"])[1].strip()


def installed_version(module):
    """Returns "" unless the package is completely installed."""
    query = ["dpkg-query", "--show", "--showformat=${db:Status-Status} ${Version}", "proconsul"]
    status, _, version = module.run_command(query, expand_user_and_vars=False)[1].partition(" ")
    return version if status == "installed" else ""


def installed_checksum(module):
    """Returns the SHA-256 of the copy if that version is installed, or else ""."""
    if not os.path.exists(COPY) or not module.get_bin_path("dpkg-query"):
        return ""
    version = installed_version(module)
    if not version or version != copy_version(module):
        return ""
    return module.sha256(COPY)
