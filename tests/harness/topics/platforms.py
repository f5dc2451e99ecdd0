"""Stand-ins for RHEL: the system calls that RHEL 8 offers to a service, and the trust stores.

As a program, `platforms.py COMMAND...` installs the filter and executes the command. Every process
that the command starts inherits the filter."""
import ctypes
import errno
import os
import platform
import struct
import sys

# statx is the newest call in @system-service of RHEL 8's systemd 239. The packaged unit answers
# every later call with ENOSYS. RHEL 8's kernel has a few of them, but not pidfd_open or clone3.
STATX = {"x86_64": 332, "aarch64": 291}[platform.machine()]
RHEL_8 = [sys.executable, "-B", os.path.abspath(__file__)]  # for Agent.wrapper

RHEL_9_BUNDLE = "etc/pki/tls/certs/ca-bundle.crt"
RHEL_10_BUNDLE = "etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem"
# $0 is the CA's file, $1 a scratch directory, and $2 the bundle. Without Debian's directories, the
# dynamically linked program searches as the statically linked one does.
TRUST_STORE = """
install -D "$0" "$1/$2"
mount -t overlay overlay -o "lowerdir=$1/etc:/etc" /etc
mount -t tmpfs none /etc/ssl
mount -t tmpfs none /usr/lib/ssl
shift 2
exec env -u SSL_CERT_FILE -u SSL_CERT_DIR "$@"
"""


def with_trust_store_of_rhel_10(
    ca_file: str, scratch: "os.PathLike[str]", bundle: str = RHEL_10_BUNDLE
) -> list[str]:
    """Returns a wrapper under which the host trusts only this CA. `bundle` selects the path of an
    earlier release. Needs root."""
    return ["unshare", "--mount", "sh", "-ec", TRUST_STORE, str(ca_file), str(scratch), bundle]


def deny_newer_calls() -> None:
    load_number, jump_if_greater, give = 0x20, 0x25, 0x06
    steps = [
        (load_number, 0, 0, 0),
        (jump_if_greater, 0, 1, STATX),
        (give, 0, 0, 0x00050000 | errno.ENOSYS),  # SECCOMP_RET_ERRNO
        (give, 0, 0, 0x7FFF0000),  # SECCOMP_RET_ALLOW
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    program = struct.pack("HP", len(steps), ctypes.addressof(code))
    prctl = ctypes.CDLL(None, use_errno=True).prctl
    # PR_SET_NO_NEW_PRIVS, then PR_SET_SECCOMP with SECCOMP_MODE_FILTER.
    if prctl(38, 1, 0, 0, 0) != 0 or prctl(22, 2, program, 0, 0) != 0:
        raise OSError(ctypes.get_errno(), "cannot install the filter")


if __name__ == "__main__":
    deny_newer_calls()
    os.execvp(sys.argv[1], sys.argv[1:])
