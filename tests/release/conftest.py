"""The tests that are too long for the ordinary run. They can import the modules and fixtures of
tests/e2e."""
import os
import pathlib
import sys

import pytest

sys.path.append(str(pathlib.Path(__file__).parents[1] / "e2e"))


@pytest.fixture(scope="session", autouse=True)
def readable_files():
    """Programs that run as other users must be able to read the files that the tests write."""
    os.umask(0o022)
