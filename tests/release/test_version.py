"""Tests that every file which names the current version names the same one."""
import pathlib
import re
import subprocess

import pytest

from cluster import BINARY, ROOT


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
    assert (
        "v" + version in subprocess.check_output([BINARY, "version"], text=True, timeout=60).split()
    )
