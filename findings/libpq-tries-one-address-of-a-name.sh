#!/bin/sh
# With target_session_attrs=read-write, libpq 15.20 does not find the primary if a host name
# resolves first to a standby and then to the primary. The manual says that "all the hosts and
# addresses will be tried in order, until one succeeds" (Specifying Multiple Hosts). In fact, once a
# read-only server accepts the connection, libpq skips the remaining addresses of that name.
#
# Observed: the name with both addresses fails with "session is read-only". If the same addresses
# are given as two hosts, libpq connects to the primary.
set -eu
[ "$(id -u)" -eq 0 ] || { echo "run this script as root: it mounts a private /etc/hosts for psql" >&2; exit 1; }

directory=$(mktemp -d)
pids=
finish() {
    [ -z "$pids" ] || kill $pids 2>/dev/null || true
    wait
    rm -rf "$directory"
}
trap finish EXIT
trap 'exit 1' INT TERM

# Download the packages and their missing dependencies, and unpack them without installing them.
mkdir -p "$directory/debs/partial"
apt-get install -qq --yes --download-only --reinstall --allow-downgrades --no-install-recommends \
    -o Debug::NoLocking=true -o Dir::Cache::archives="$directory/debs" \
    postgresql-15=15.20-0+deb12u1 postgresql-client-15=15.20-0+deb12u1 libpq5=15.20-0+deb12u1 \
    >"$directory/apt.log" 2>&1 || { cat "$directory/apt.log"; exit 1; }
for package in "$directory"/debs/*.deb; do dpkg-deb -x "$package" "$directory"; done
LD_LIBRARY_PATH=$(echo "$directory"/lib/*-linux-gnu* "$directory"/usr/lib/*-linux-gnu* | tr ' ' :)
export LD_LIBRARY_PATH
bin=$directory/usr/lib/postgresql/15/bin

# PostgreSQL does not run as root.
chmod 755 "$directory"
install -d -o nobody "$directory/run"
as_nobody="setpriv --reuid=nobody --regid=nogroup --clear-groups"

# start DATA ADDRESS: starts PostgreSQL and waits until it accepts connections.
start() {
    $as_nobody "$bin/postgres" -D "$1" -c listen_addresses="$2" -c port=5377 -c unix_socket_directories= \
        >>"$directory/log" 2>&1 &
    pids="$pids $!"
    for _ in $(seq 60); do
        "$bin/pg_isready" -q -h "$2" -p 5377 && return
        sleep 1
    done
    cat "$directory/log" >&2
    exit 1
}

# connect HOST: prints the address of the server that libpq chooses, or the error.
connect() {
    unshare -m sh -c 'mount --bind "$1" /etc/hosts && shift && exec "$@"' sh "$directory/hosts" "$bin/psql" -XAt \
        "host=$1 port=5377 user=nobody dbname=postgres target_session_attrs=read-write" \
        -c 'SELECT inet_server_addr()' 2>&1 | sed 's/.*failed: //'
}

$as_nobody "$bin/initdb" -N -A trust -D "$directory/run/primary" >"$directory/log"
$as_nobody cp -a "$directory/run/primary" "$directory/run/standby"
$as_nobody touch "$directory/run/standby/standby.signal"
start "$directory/run/standby" 127.0.77.1
start "$directory/run/primary" 127.0.77.2
printf '127.0.77.1 db.example standby.example\n127.0.77.2 db.example primary.example\n' >"$directory/hosts"

"$bin/psql" --version
one_name=$(connect db.example)
two_names=$(connect standby.example,primary.example)
echo "one name with both addresses: $one_name"
echo "two names:                    $two_names"
[ "$one_name" = "session is read-only" ] && [ "$two_names" = 127.0.77.2 ]
