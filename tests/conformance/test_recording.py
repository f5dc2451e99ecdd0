"""Checks that the scenario files have the form that `--record` writes, so that a new recording
differs only where the responses do."""
import json
import pathlib

import recording

HERE = pathlib.Path(__file__).parent
# These directories hold recorded packets, which are not scenarios.
VECTORS = {HERE / "gossip", HERE / "wire"}


def test_every_scenario_has_one_step_per_line():
    texts = {
        path: path.read_text(encoding="utf-8")
        for path in HERE.rglob("*.json")
        if VECTORS.isdisjoint(path.parents)
    }
    assert texts
    wrong = [str(path) for path, text in texts.items() if recording.dumps(json.loads(text)) != text]
    assert not wrong, "rewrite these files with tests/conformance/recording.py"
