"""Gives each host a wall clock of its own, with libfaketime. The machine's clock never changes.

Consul and etcd do not read the time through the C library, so only the other programs on their
hosts see a step."""
import glob
import os

# With libfaketime 0.9.10, time.sleep() fails unless the monotonic clock is faked too.
SITECUSTOMIZE = """
import select, time

class Sleep:
    def __call__(self, seconds):
        select.select([], [], [], seconds)

time.sleep = Sleep()
"""


def prepare(host):
    """Call this before the host's programs start."""
    libraries = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
    assert libraries, "a step of the clock needs the package libfaketime"
    host.write("sitecustomize.py", SITECUSTOMIZE)
    host.environment = {
        "LD_PRELOAD": libraries[0],
        "FAKETIME_TIMESTAMP_FILE": host.write("clock", "+0"),
        "FAKETIME_CACHE_DURATION": "1",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        "FAKETIME_FORCE_MONOTONIC_FIX": "0",
        "FAKETIME_DISABLE_SHM": "1",
        "PYTHONPATH": "%s:%s" % (host.directory, os.environ.get("PYTHONPATH", "")),
    }


def set_offset(host, seconds):
    """The programs see the new offset within two seconds."""
    os.replace(host.write("clock.new", "%+d" % seconds), host.directory + "/clock")
