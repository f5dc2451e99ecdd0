"""Builds the manual with MkDocs, and reads it in a browser."""
import pathlib
import re
import shutil
import subprocess
import sys

import pytest
import yaml

from harness import ROOT
from harness.browser import check_in_browser

CONFIG = pathlib.Path(ROOT, "server", "package", "manual", "mkdocs.yml")


def build(config, directory):
    command = [sys.executable, "-B", "-m", "mkdocs", "build", "-f", config, "-d", directory]
    return subprocess.run(command, capture_output=True, text=True, timeout=600, check=False)


def build_pages(directory, pages):
    """Builds {name: Markdown} in directory/html. The navigation lists only README.md. Each page
    gets the heading to which the footer links."""
    shutil.copytree(CONFIG.parent, directory, dirs_exist_ok=True)
    config = {**yaml.safe_load(CONFIG.read_text()), "docs_dir": "pages", "nav": ["README.md"]}
    (directory / CONFIG.name).write_text(yaml.safe_dump(config))
    (directory / "pages").mkdir()
    for name, text in pages.items():
        (directory / "pages" / name).write_text(text + "\n## Search this manual\n")
    return build(directory / CONFIG.name, directory / "html")


@pytest.fixture(name="manual", scope="module")
def build_manual(tmp_path_factory):
    directory = tmp_path_factory.mktemp("manual")
    result = build(CONFIG, directory)
    assert result.returncode == 0, result.stderr
    return directory


def test_a_browser_searches_the_manual_without_a_network(manual):
    check_in_browser(manual)


def test_the_manual_has_its_licenses_and_no_symbolic_links(manual):
    assert not [path for path in manual.rglob("*") if path.is_symlink()]
    notices = (manual / "notices.txt").read_text(encoding="utf-8")
    assert "Permission is hereby granted" in notices and "Apache License" in notices


def test_a_named_block_stays_inside_its_step(tmp_path):
    text = "# A `-b` c\n\n1. Run:\n\n   ```sh my-name\n   # x\n   ```\n\n2. [Repeat](#a--b-c).\n"
    result = build_pages(tmp_path, {"README.md": text})
    assert result.returncode == 0, result.stderr
    page = (tmp_path / "html/index.html").read_text(encoding="utf-8")
    first, second = re.findall(r"(?s)<li>(.*?)</li>", re.search(r"(?s)<ol>.*?</ol>", page)[0])
    assert "<pre>" in first and "# x" in first and "Repeat" in second
    assert "my-name" not in page


@pytest.mark.parametrize(
    "pages, error",
    [
        ({"README.md": "[a](gone.md)"}, "gone.html, which is not in the manual"),
        ({"README.md": "[a](../hooks.py)"}, "hooks.py, which is not in the manual"),
        ({"README.md": "[a](README.md#gone)"}, "#gone, but there is no such heading"),
        ({"README.md": "![a](https://example.com/a.png)"}, "a.png from the network"),
        ({"README.md": "", "new.md": ""}, "new.md is missing from the navigation"),
    ],
)
def test_a_mistake_fails_the_build(tmp_path, pages, error):
    result = build_pages(tmp_path, pages)
    assert result.returncode != 0 and error in result.stderr
