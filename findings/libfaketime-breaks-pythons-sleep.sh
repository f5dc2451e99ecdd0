#!/bin/sh
# libfaketime 0.9.10 with Python 3.11: if only the wall clock is faked, time.sleep() raises an
# error, even with an offset of zero. Other waits still work. FAKETIME_DONT_FAKE_MONOTONIC is the
# setting that imitates a step by NTP, so Patroni cannot be tested that way without a workaround.
#
# Observed:
#   select: ok
#   Event.wait: ok
#   sleep: [Errno 22] Invalid argument
set -eu

directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
apt-get -qq download libfaketime=0.9.10-2.1 >apt.log 2>&1 || { cat apt.log; exit 1; }
dpkg-deb -x libfaketime_*.deb .

echo "libfaketime 0.9.10, $(/usr/bin/python3 --version)"
LD_PRELOAD=$(echo "$directory"/usr/lib/*/faketime/libfaketime.so.1) \
    FAKETIME=+0 FAKETIME_DONT_FAKE_MONOTONIC=1 /usr/bin/python3 - <<'PYTHON'
import errno, select, sys, threading, time

select.select([], [], [], 0.1)
print("select: ok")
threading.Event().wait(0.1)
print("Event.wait: ok")
try:
    time.sleep(0.1)
except OSError as error:
    print("sleep:", error)
    sys.exit(error.errno != errno.EINVAL)
sys.exit("sleep: ok")
PYTHON
