"""Follows the steps of docs/how-to/migration.md."""
import os
import re
import subprocess

from harness import BINARY, CONSUL, HTTP_PORT, blocks, run_program


def step(name, on, more=""):
    """Runs the named code block of the migration guide against the server `on`."""
    script = re.sub(
        r"(?m)^(pro)?consul",
        lambda word: BINARY if word[1] else CONSUL,
        blocks("how-to/migration.md")[name],
    ).replace("10.0.0.", on.site.network)
    done = run_program(
        ["sh", "-ec", script.strip() + more],
        cwd=on.site.dir,
        stderr=subprocess.STDOUT,
        timeout=900,
        start_new_session=True,  # See Host.start().
        env={
            **os.environ,
            "CONSUL_HTTP_ADDR": "%s:%d" % (on.address, HTTP_PORT),
            "CONSUL_HTTP_TOKEN": on.site.token or "",
        },
    )
    print("$ " + name, done.stdout, sep="\n")
    return done


def plain_server(server):
    """Prepares a new server whose operator has not set `takeover`. Consul has lower addresses."""
    site = server.site
    server.binary, server.host.address = BINARY, site.network + str(10 + server.number)
    # A single server would wait for the other addresses before it bootstraps.
    numbers = [11] if site.size == 1 else [11, 12, 13]
    server.extra["retry_join"] = [site.network + str(number) for number in numbers]


def new_server(server):
    plain_server(server)
    setting = blocks("how-to/migration.md")["takeover.hcl"]
    server.arguments = ["-hcl", setting.replace("10.0.0.0/24", "127.0.0.0/8")]
    server.site.settled = False  # A server in standby has no catalog.
