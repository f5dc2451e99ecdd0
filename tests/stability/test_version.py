"""Tests that every file which names the current version names the same one."""
import pathlib
import re

import pytest

from harness import BINARY, ROOT, run_program
from harness.topics.releases import NEW_LEVEL, STORED_LEVEL_MIN

pytestmark = pytest.mark.default


@pytest.mark.parametrize(
    "path, pattern",
    [
        ("CMakeLists.txt", r"project\(proconsul VERSION (\S+)"),
        ("README.md", r"The current version is ([\d.]+\d)"),
        ("docs/reference/changes.md", r"\n## (\S+)\n"),
        ("server/package/changelog", r"proconsul \((\S+)\)"),
    ],
)
def test_the_file_names_the_version_of_the_program(path, pattern):
    version = re.search(pattern, pathlib.Path(ROOT, path).read_text(encoding="utf-8"))[1]
    assert "v" + version in run_program([BINARY, "version"], check=True).stdout.split()


@pytest.mark.parametrize("table, level", [("LOWEST", STORED_LEVEL_MIN), ("HIGHEST", NEW_LEVEL)])
def test_the_ansible_role_knows_the_feature_levels_of_this_version(table, level):
    """The role would otherwise install this version on a server whose data it refuses."""
    path = pathlib.Path(ROOT, "server/package/ansible/roles/proconsul/library/proconsul_version.py")
    release = re.search(r"Proconsul v(\d+\.\d+)", run_program([BINARY, "version"]).stdout)[1]
    assert '"%s": %d' % (release, level) in re.search(table + "_LEVELS = .*", path.read_text())[0]
