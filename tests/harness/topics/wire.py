"""Helpers for Consul's RPC protocol and snapshot archives, built on the tools in
tests/conformance/wire."""
import importlib.machinery
import json
import pathlib
import types
from collections.abc import Iterable
from typing import Any

from harness.agent import SERVER_PORT, Agent
from harness.sources import ROOT

WIRE = pathlib.Path(ROOT, "tests", "conformance", "wire")


def load(name: str) -> Any:
    module = types.ModuleType(name)
    module.__file__ = str(WIRE / name)
    importlib.machinery.SourceFileLoader(name, module.__file__).exec_module(module)
    return module


rpc, snapshots = load("rpc-tool"), load("snapshot-tool")


def vector(name: str) -> Any:
    return json.loads((WIRE / (name + ".json")).read_text())


def archive(records: Iterable[tuple[int, Any]], index: int = 1000) -> bytes:
    """Builds a snapshot archive in Consul's format from (type, value) pairs."""
    entries = [{"type": kind, "value": value} for kind, value in records]
    state = {"header": {"LastIndex": index}, "records": entries}
    return snapshots.write_archive({"Index": index}, state)


class Refused(ValueError):
    pass


class Caller(rpc.Client):  # type: ignore[name-defined]
    def __init__(self, server: Agent, plain: bool = False) -> None:
        super().__init__((server.address, SERVER_PORT), plain, 60)

    def begin(self, method: str, **body: Any) -> None:
        self.send(rpc.encode({"Seq": 1, "ServiceMethod": method}, {"Datacenter": "dc1", **body}))

    def reply(self) -> Any:
        while True:
            for message in list(self.messages.feed(self.receive())):
                if message["header"]["Error"]:
                    raise Refused(message["header"]["Error"])
                return message["body"]

    def __call__(self, method: str, **body: Any) -> Any:
        self.begin(method, **body)
        return self.reply()
