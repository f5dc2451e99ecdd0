"""Settings that pytest applies to all end-to-end tests."""
import os

import pytest

# These files take minutes. They start first, so that none of them is still running alone at the
# end.
SLOW_FILES = (
    "container",
    "doctor",
    "fleet",
    "disk",
    "explain",
    "failure_detection",
    "patroni",
    "network",
    "linearizable",
    "pause",
    "package",
    "upgrade",
    "acl",
    "tls",
    "guides",
    "live_guides",
    "standby_guide",
    "soak",
)


@pytest.fixture(scope="session", autouse=True)
def readable_files():
    """PostgreSQL, PgBouncer and the resolvers run as other users and must read the files that the
    tests write. Importing Patroni 4 sets the umask to 077."""
    os.umask(0o022)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config, log):
    """Orders the files for `--dist loadfile`. Newer versions of xdist ignore the order of
    collection and start with the files that have the most tests, which leaves the long scenarios
    for last."""
    if config.getvalue("dist") != "loadfile":
        return None
    from xdist.scheduler import LoadFileScheduling

    class SlowFilesFirst(LoadFileScheduling):
        def _assign_work_unit(self, node):
            for name in reversed(SLOW_FILES):
                for path in [path for path in self.workqueue if path.endswith("test_%s.py" % name)]:
                    self.workqueue.move_to_end(path, last=False)
            super()._assign_work_unit(node)

    return SlowFilesFirst(config, log)
