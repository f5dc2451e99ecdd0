"""Tests that every file which names the current version names the same one."""
import pathlib
import re

import pytest

from harness import BINARY, ROOT, run_program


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
