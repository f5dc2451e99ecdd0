#!/bin/sh
# libpq 15.20 on Linux aborts a query after a single lost keepalive probe if tcp_user_timeout is no
# longer than keepalives_idle. PostgreSQL's manual describes keepalives_count as the number of
# probes that can be lost, and tcp_user_timeout as a limit for unacknowledged data. Linux ignores the
# count once the timeout is set, and counts the idle time before the first probe against it.
#
# Observed with keepalives_idle=3, keepalives_interval=1, keepalives_count=9 and one lost packet:
#   tcp_user_timeout=0: finished
#   tcp_user_timeout=3000: could not receive data from server: Connection timed out
set -eu
[ "$(id -u)" -eq 0 ] || { echo "run this script as root: it needs a network namespace" >&2; exit 1; }

directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
trap 'exit 1' INT TERM
cd "$directory"

# Download the packages and their missing dependencies, and unpack them without installing them.
mkdir partial
apt-get install -qq --yes --download-only --reinstall --allow-downgrades --no-install-recommends \
    -o Debug::NoLocking=true -o Dir::Cache::archives="$directory" nftables iproute2 \
    postgresql-15=15.20-0+deb12u1 postgresql-client-15=15.20-0+deb12u1 libpq5=15.20-0+deb12u1 \
    >apt.log 2>&1 || { cat apt.log; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done
LD_LIBRARY_PATH=$(echo "$directory"/lib/*-linux-gnu* "$directory"/usr/lib/*-linux-gnu* | tr ' ' :)
export LD_LIBRARY_PATH LC_ALL=C
PATH=$directory/usr/lib/postgresql/15/bin:$directory/usr/sbin:$directory/bin:$PATH
chmod 755 .
install -d -o nobody data

# PostgreSQL ends with the namespaces.
unshare --net --ipc --pid --kill-child sh -eu <<'SCRIPT' | tee output
as_nobody="setpriv --reuid=nobody --regid=nogroup --clear-groups"
ip link set lo up
$as_nobody initdb --no-sync --auth=trust --username=postgres data >log
$as_nobody pg_ctl start -D data -o "-k '' -c dynamic_shared_memory_type=mmap" >log
nft 'add table t; add chain t c { type filter hook input priority 0; }'

for timeout in 0 3000; do
    psql -XAt -c "SELECT 'finished' FROM pg_sleep(7)" "host=127.0.0.1 user=postgres
        keepalives_idle=3 keepalives_interval=1 keepalives_count=9 tcp_user_timeout=$timeout" \
        >result 2>&1 &
    sleep 1.5
    nft 'add rule t c tcp dport 5432 numgen inc mod 1000 == 0 drop'
    wait
    nft flush chain t c
    echo "tcp_user_timeout=$timeout: $(head -n 1 result)"
done
SCRIPT
grep -q '=0: finished' output && grep -q '=3000: .*timed out' output
