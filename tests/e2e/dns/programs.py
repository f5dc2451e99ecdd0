"""Registers services, and runs the DNS clients and resolvers that look them up."""
import contextlib
import os
import random
import socket
import subprocess

import dns.message
import dns.query
import dns.resolver
import pytest

from harness import Process, run_program, wait_for


WIDE = 100
MASTER = "master.pg.service.consul"


def register(server, node, address, service, tags=(), port=5432, **more):
    body = {
        "Node": node,
        "Address": address,
        "Service": {"Service": service, "Tags": list(tags), "Port": port, **more},
    }
    server.call("PUT", "/v1/catalog/register", body)


def set_master(server, address, port=5432):
    register(server, "pg", address, "pg", ["master"], port)


def run(*command, **more):
    return run_program(command, check=True, **more).stdout


def free_port(address="127.0.0.1"):
    """Returns a free port below the ephemeral range, so that no client socket can take it before it
    is used."""
    for _ in range(100):
        port = random.randint(20000, 28000)
        with socket.socket() as tcp, socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
            try:
                tcp.bind((address, port))
                udp.bind((address, port))
                return port
            except OSError:
                continue
    raise AssertionError("no free port")


@contextlib.contextmanager
def running(command, path, **more):
    """Runs a command until the `with` block ends, with its output in `path`. SIGTERM lets it end
    its own child processes."""
    with Process(os.path.basename(command[0]), command, path, **more) as process:
        try:
            yield process
        finally:
            process.stop()


@contextlib.contextmanager
def daemon(command, address, port, path):
    """Runs a DNS daemon, and enters the `with` block once it responds to a query."""
    with running(command, path) as process:

        def responses():
            assert process.alive(), process.log()
            try:
                return dns.query.udp(
                    dns.message.make_query("n1.node.consul", "A"), address, timeout=1, port=port
                )
            except dns.exception.Timeout:
                return None

        wait_for(command[0] + " answers", responses, 60)
        yield


def query(address, port, name, kind, tcp=False):
    resolver = dns.resolver.Resolver(configure=False)
    resolver.nameservers, resolver.port, resolver.lifetime = [address], port, 30
    resolver.cache = None
    return resolver.resolve(name, kind, tcp=tcp)


def addresses(address, port, name=MASTER):
    return sorted(record.address for record in query(address, port, name, "A"))


def need_mounts():
    if (
        os.geteuid() != 0
        or subprocess.run(
            ["unshare", "-m", "true"], check=False, stderr=subprocess.DEVNULL
        ).returncode
        != 0
    ):
        pytest.skip("needs to be root, for port 53 and files of its own below /etc")
