#!/bin/sh
# If pgbouncer.ini has the heading [pgbouncer] twice, PgBouncer 1.18.0 returns all settings before the
# second one to their defaults, and logs no warning. That also happens if an included file begins with
# the heading.
#
# Observed, with pool_mode = transaction at the top and one more setting at the end:
#   without a second heading: transaction
#   with a second heading:    session
#   with it in an include:    session
set -eu

directory=$(mktemp -d)
trap 'kill ${pid:-} 2>/dev/null || true; rm -rf "$directory"' EXIT
trap 'exit 1' INT TERM
cd "$directory"

mkdir partial
apt-get install -qq --yes --download-only --reinstall --allow-downgrades --no-install-recommends \
    -o Debug::NoLocking=true -o Dir::Cache::archives="$directory" \
    pgbouncer=1.18.0-1+deb12u2 postgresql-client-15 libpq5 >apt.log 2>&1 || { cat apt.log; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done
LD_LIBRARY_PATH=$(echo "$directory"/lib/*-linux-gnu* "$directory"/usr/lib/*-linux-gnu* | tr ' ' :)
export LD_LIBRARY_PATH
PATH=$directory/usr/lib/postgresql/15/bin:$directory/usr/sbin:/usr/bin:/bin

# PgBouncer does not run as root.
if [ "$(id -u)" -eq 0 ]; then
    chown nobody .
    user="setpriv --reuid nobody --regid nogroup --clear-groups"
fi

# read_pool_mode LINE: sets `mode` to the effective value, with LINE in the middle of the file.
read_pool_mode() {
    printf '%s\n' '[pgbouncer]' 'pool_mode = transaction' "$1" "unix_socket_dir = $directory" \
        'auth_type = any' 'admin_users = example' >pgbouncer.ini
    ${user:-} pgbouncer pgbouncer.ini >>pgbouncer.log 2>&1 &
    pid=$!
    for _ in $(seq 60); do
        mode=$(psql -XAt -h "$directory" -p 6432 -U example -c 'SHOW CONFIG' pgbouncer 2>/dev/null |
            awk -F '|' '$1 == "pool_mode" { print $2 }')
        [ -z "$mode" ] || break
        sleep 1
    done
    kill $pid
    wait $pid || true
}

echo '[pgbouncer]' >included.ini
read_pool_mode ''
plain=$mode
read_pool_mode '[pgbouncer]'
repeated=$mode
read_pool_mode "%include $directory/included.ini"

pgbouncer --version | head -n 1
echo "without a second heading: $plain"
echo "with a second heading:    $repeated"
echo "with it in an include:    $mode"
[ "$plain, $repeated, $mode" = "transaction, session, session" ]
[ "$(grep -c WARNING pgbouncer.log)" -eq 0 ]
