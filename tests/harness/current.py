"""Checks that the tests get the releases that tests/platforms/current.sh has mounted over the
installed ones. Otherwise a run could pass with the installed releases, and prove nothing."""
import os
from collections.abc import Callable

# Each line is a name and a version. The variable is not set outside of tests/platforms/current.sh.
RELEASES = os.environ.get("PROCONSUL_RELEASES", "").splitlines()
PROBE = """
/usr/bin/python3 -c '
import consul, patroni.version
print("Patroni", patroni.version.__version__)
print("python3-consul", consul.__version__)'
pgbouncer --version
for program in /usr/lib/postgresql/*/bin/postgres; do
    $program --version | sed 's/.*(PostgreSQL)/PostgreSQL/'
done
"""


def check_releases(machine: str, run: Callable[[str], str]) -> None:
    """Fails unless the programs on `machine` report the expected versions. `run` runs a script
    there, and returns its output."""
    if RELEASES:
        found = run(PROBE).splitlines()
        assert set(RELEASES) <= set(found), "%s has %r instead of %r" % (machine, found, RELEASES)
