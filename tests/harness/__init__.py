"""Starts, observes and stops the processes of the end-to-end tests and the benchmarks.

A Site has Hosts. An Agent or a Patroni Member runs on a Host, and each running program is a
Process. These classes have no subclasses: options and attributes select every variation. See
docs/internals/contributing.md for an example.

This directory has only what a Site consists of. The helpers for single topics are in topics/."""

from .agent import DNS_PORT, HTTP_PORT, PATIENT, SERF_PORT, SERVER_PORT, Agent, Sockets
from .host import Host
from .process import Process, run_program
from .site import Site
from .sources import BINARY, CONSUL, ROOT, blocks
from .waiting import StallMeter, setting_up, wait_for

# Tests that are kept outside this tree import a topic as harness.NAME.
__path__.append(__path__[0] + "/topics")

__all__ = [
    "BINARY",
    "CONSUL",
    "DNS_PORT",
    "HTTP_PORT",
    "PATIENT",
    "ROOT",
    "SERF_PORT",
    "SERVER_PORT",
    "Agent",
    "Host",
    "Process",
    "Site",
    "Sockets",
    "StallMeter",
    "blocks",
    "run_program",
    "setting_up",
    "wait_for",
]
