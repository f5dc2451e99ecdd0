"""Runs the guide for getting started as written."""
import os
import re
import subprocess

from cluster import BINARY, blocks

ENV = {
    "PATH": os.path.dirname(os.path.abspath(BINARY)) + ":/usr/sbin:/usr/bin:/sbin:/bin",
    "LC_ALL": "C.UTF-8",
}


def test_getting_started(tmp_path):
    """In the guide, the comment after a command shows text that the command must print."""
    script, promised = re.subn(
        r"(?m)^(.*?) +# (.*)$",
        r"\1 2>&1 | tee /dev/stderr | grep -F '\2'",
        "".join(blocks("tutorial/getting-started.md").values()),
    )
    assert promised >= 8
    subprocess.run(
        [
            "unshare",
            "--net",
            "--pid",
            "--kill-child",
            "--mount-proc",
            "sh",
            "-exc",
            "ip link set lo up\n" + script,
        ],
        env=ENV,
        cwd=tmp_path,
        timeout=120,
        check=True,
    )
