"""Starts, observes and stops the processes of the end-to-end tests and the benchmarks.

A Site has Hosts. An Agent or a Patroni Member runs on a Host, and each running program is a
Process. A Member has a Fence. These classes have no subclasses: options and attributes select every
variation. See docs/internals/contributing.md for an example.

This directory has only what a Site consists of. The helpers for single topics are in topics/.

A test should fail only if the program is wrong, so the harness removes the usual causes of chance:
- A new site or client agent has settled before the test goes on: its nodes are passing and have
  synced, and all servers have applied that. settled=False turns this off.
- A site keeps its files in /dev/shm if that has 1 GiB free, so that one test cannot slow down the
  others' disks. tests/e2e/storage, the marker `disk` and the benchmarks use TMPDIR or /var/tmp.
- Each program has its own POSIX session, because Linux divides the CPU time among sessions, and
  each PostgreSQL process has one.
- With root, each run of pytest has its own network, mount and IPC namespaces. A download runs in
  sandbox.online().
- With time namespaces, each host has a different uptime, because an agent must never compare
  another host's monotonic clock with its own.

A test runs a second time only if its site timed out before it was ready, and is then listed as
RETRIED. A limit on a duration allows only for the stalls that StallMeter has measured. The
sanitizers exit with status 86, and the marker `unsanitized` excludes a test from the repeats under
them. tests/tools/test_harness.py plants faults in a copy of the program, and requires that each
fails the run.
"""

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
