"""Runs the guide for getting started as written."""
import re

from harness import blocks, run_program
from harness.systemd import BUILD, ENV


def test_getting_started(tmp_path):
    """In the guide, the comment after a command shows text that the command must print."""
    script, promised = re.subn(
        r"(?m)^(.*?) +# (.*)$",
        r"\1 2>&1 | tee /dev/stderr | grep -F '\2'",
        "".join(blocks("tutorial/getting-started.md").values()),
    )
    assert promised >= 8
    command = ["unshare", "--net", "--pid", "--kill-child", "--mount-proc", "sh", "-exc"]
    # The agent runs in the background, and `wait` returns its exit status.
    script = "ip link set lo up\ntrap 'cat agent.log >&2' EXIT\n" + script + "wait $!"
    env = ENV | {"PATH": BUILD + ":" + ENV["PATH"]}
    run_program([*command, script], env=env, cwd=tmp_path, check=True)
