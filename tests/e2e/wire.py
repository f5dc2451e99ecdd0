"""Helpers for Consul's RPC protocol and snapshot archives, built on the tools in tests/wire."""
import importlib.machinery
import json
import pathlib
import types

from cluster import ROOT, SERVER_PORT

WIRE = pathlib.Path(ROOT, "tests", "wire")


def load(name):
    module = types.ModuleType(name)
    module.__file__ = str(WIRE / name)
    importlib.machinery.SourceFileLoader(name, module.__file__).exec_module(module)
    return module


rpc, snapshots = load("rpc-tool"), load("snapshot-tool")


def vector(name):
    return json.loads((WIRE / (name + ".json")).read_text())


def archive(records, index=1000):
    """Builds a snapshot archive in Consul's format from (type, value) pairs."""
    return snapshots.write_archive(
        {"Index": index},
        {
            "header": {"LastIndex": index},
            "records": [{"type": kind, "value": value} for kind, value in records],
        },
    )


class Refused(ValueError):
    pass


class Caller(rpc.Client):
    def __init__(self, server, plain=False):
        super().__init__((server.address, SERVER_PORT), plain, 60)

    def begin(self, method, **body):
        self.send(rpc.encode({"Seq": 1, "ServiceMethod": method}, {"Datacenter": "dc1", **body}))

    def reply(self):
        while True:
            for message in list(self.messages.feed(self.receive())):
                if message["header"]["Error"]:
                    raise Refused(message["header"]["Error"])
                return message["body"]

    def __call__(self, method, **body):
        self.begin(method, **body)
        return self.reply()
