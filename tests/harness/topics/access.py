"""A running site with the files of `proconsul site create`, and clients without privileges."""
import contextlib
import errno
import itertools
import os
import pathlib
import pwd
import re
import resource
import selectors
import socket
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from harness.acl import known
from harness.agent import PATIENT, Agent, Config
from harness.process import run_program
from harness.site import Site
from harness.topics import site_files
from harness.waiting import setting_up, wait_for

Option = tuple[int, int, int | bytes]  # the arguments of setsockopt()
REUSE_ADDRESS: Option = (socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
REUSE_PORT: Option = (socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)


class GeneratedSite:
    """One server, the host db1 of the cluster `shop`, and the host app1 with the service `web`."""

    def __init__(self, site: Site, path: pathlib.Path) -> None:
        self.site, self.path = site, path
        self.server = site.servers[0]
        self.db, self.app = site.agents

    def secret(self, host: str, scope: str | None = None) -> str:
        """Returns a host's token, or the token of its Patroni."""
        name = "patroni-%s.yml" % scope if scope else "host.hcl"
        text = (self.path / "hosts" / host / name).read_text().replace("\\/", "/")
        match = re.search(r'"(site:.*)"', text)
        assert match, "%s of %s has no token" % (name, host)
        return match[1]


@contextlib.contextmanager
def generated_site(
    extra: Config | None = None,
    prepare: Callable[[Agent], object] = lambda agent: None,
    **options: Any,
) -> Iterator[GeneratedSite]:
    """Runs a GeneratedSite. `extra` overrides keys of the server's configuration. The other
    arguments are those of Site."""
    site = Site(1, PATIENT | (extra or {}), prepare=prepare, **options)
    db, app = site.add_agent(PATIENT, "db1", 11), site.add_agent(PATIENT, "app1", 21)
    path = site_files.create(site, "-database %s -scope shop" % site_files.listed([db]))
    site_files.succeed(site.dir, "add -app %s -service web" % site_files.listed([app]))
    with site:
        with setting_up():
            wait_for("the management token", lambda: known(site.servers[0], site.token or ""))
            db.start()
            app.start()
            site.settle()
        yield GeneratedSite(site, path)


def socket_of_nobody(family: int, kind: int) -> socket.socket:
    """Returns a new socket that belongs to the user nobody. The kernel compares the owners of
    sockets when it decides who may share a port."""
    os.seteuid(pwd.getpwnam("nobody").pw_uid)
    try:
        return socket.socket(family, kind)
    finally:
        os.seteuid(0)


@contextlib.contextmanager
def repeating(agent: Agent, request: bytes, count: int) -> Iterator[None]:
    """Opens `count` connections, each of which sends `request` again after every short response."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    selector, ending = selectors.DefaultSelector(), threading.Event()

    def repeat() -> None:
        while not ending.is_set():
            for key, _ in selector.select(0.1):
                link = key.data
                try:
                    if not link.recv(65536):
                        raise ConnectionResetError
                    link.sendall(request)
                except OSError:
                    selector.unregister(link)

    with selector, contextlib.ExitStack() as stack:
        for number in range(count):
            link = stack.enter_context(socket.create_connection(agent.endpoint(), 30))
            link.sendall(request)
            selector.register(link, selectors.EVENT_READ, link)
            if number % 100 == 99:
                time.sleep(0.1)  # The agent moves these to its share for blocking queries.
        thread = threading.Thread(target=repeat)
        thread.start()
        stack.callback(thread.join)
        stack.callback(ending.set)
        yield


def store_keys(server: Agent, count: int) -> None:
    """Stores `count` empty keys below vault/logical/, rounded up to a multiple of 125."""
    for first in range(0, count, 125):
        keys = ("vault/logical/%08d" % number for number in range(first, first + 125))
        server.call("PUT", "/v1/txn", [{"KV": {"Verb": "set", "Key": key}} for key in keys])


def bind_as_nobody(kind: int, ip: str, port: int, options: Iterable[Option]) -> socket.socket:
    """Returns a bound socket of the user nobody with these options, or raises OSError."""
    one = socket_of_nobody(socket.AF_INET6 if ":" in ip else socket.AF_INET, kind)
    try:
        for option in options:
            one.setsockopt(*option)
        one.bind((ip, port))
    except OSError:
        one.close()
        raise
    return one


def ways_to_bind(kind: int, ip: str, port: int) -> list[tuple[str, tuple[Option, ...]]]:
    """Returns each address and set of options with which the user nobody can bind a socket that
    competes with one on `ip` and `port`."""
    if ip == "::":
        addresses = ["::", "::1"]
    else:
        addresses = ["0.0.0.0", "127.0.0.1" if ip == "0.0.0.0" else ip]
        addresses += ["::ffff:" + address for address in addresses] + ["::"]
    options = (REUSE_ADDRESS, REUSE_PORT, (socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo"))
    sets = [chosen for size in range(4) for chosen in itertools.combinations(options, size)]
    found = []
    for address, chosen in itertools.product(addresses, sets):
        try:
            bind_as_nobody(kind, address, port, chosen).close()
            found.append((address, chosen))
        except OSError as error:
            assert error.errno == errno.EADDRINUSE, error
    return found


def open_ports() -> set[tuple[int, str, int]]:
    """Returns the kind, address and port of each listening socket in the network namespace."""
    kinds = {"tcp": socket.SOCK_STREAM, "udp": socket.SOCK_DGRAM}
    found: set[tuple[int, str, int]] = set()
    for line in run_program(["ss", "-Hltun"], check=True).stdout.splitlines():
        ip, _, port = line.split()[4].rpartition(":")
        found.add((kinds[line.split()[0]], ip.strip("[]").replace("*", "::"), int(port)))
    return found
