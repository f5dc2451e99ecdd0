"""Locates the program under test, the source tree and the code blocks of the manual."""
import functools
import os
import pathlib
import re
import subprocess

ROOT = str(pathlib.Path(__file__).resolve().parents[2])
# For a comparison, PROCONSUL_BINARY can also name Consul.
BINARY = os.path.abspath(os.environ.get("PROCONSUL_BINARY", ROOT + "/build/release/proconsul"))
CONSUL = os.environ.get("CONSUL_BINARY", "")


@functools.cache
def is_proconsul(binary: str) -> bool:
    """The program may also be etcd, which fails because it has no such command."""
    result = subprocess.run([binary, "version"], capture_output=True, check=False)
    return b"Proconsul" in result.stdout


def blocks(page: str) -> dict[str, str]:
    """Returns {name: text} for the named code blocks of a page in docs/, such as "```hcl
    patroni.hcl"."""
    text = pathlib.Path(ROOT, "docs", page).read_text(encoding="utf-8")
    found = re.findall(r"^( *)```\w+ (\S+)\n(.*?)^\1```", text, re.M | re.S)
    return {name: re.sub("(?m)^" + indent, "", text) for indent, name, text in found}
