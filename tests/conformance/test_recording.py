"""Checks that the scenario files have the form that `--record` writes, so that a new recording
differs only where the responses do."""
import json
import pathlib

import recording


def test_every_scenario_has_one_step_per_line():
    texts = {
        path: path.read_text(encoding="utf-8")
        for path in pathlib.Path(__file__).parent.rglob("*.json")
    }
    assert texts
    wrong = [str(path) for path, text in texts.items() if recording.dumps(json.loads(text)) != text]
    assert not wrong, "rewrite these files with tests/conformance/recording.py"
