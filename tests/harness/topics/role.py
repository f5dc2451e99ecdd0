"""Imports the Python files of the Ansible role without Ansible, which only the deep tests have."""
import contextlib
import importlib
import importlib.util
import sys
import types
from collections.abc import Callable, Iterator
from unittest import mock

from harness.sources import ROOT

ROLE = ROOT + "/server/package/ansible/roles/proconsul"


@contextlib.contextmanager
def role_imports() -> Iterator[Callable[[str], types.ModuleType]]:
    """Yields a function that imports a name in module_utils, or a file by its path. The modules are
    forgotten after the block, so a test may change them."""
    utils = types.ModuleType("ansible.module_utils")
    utils.__path__ = [ROLE + "/module_utils"]
    modules = {
        "ansible": mock.Mock(),
        "ansible.plugins.action": mock.Mock(ActionBase=object),
        utils.__name__: utils,
        utils.__name__ + ".basic": mock.Mock(),
    }

    def load(name: str) -> types.ModuleType:
        if not name.endswith(".py"):
            return importlib.import_module(utils.__name__ + "." + name)
        spec = importlib.util.spec_from_file_location("part_of_the_role", name)
        assert spec and spec.loader
        module = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(module)
        return module

    with mock.patch.dict(sys.modules, modules), mock.patch.object(sys, "dont_write_bytecode", True):
        yield load
