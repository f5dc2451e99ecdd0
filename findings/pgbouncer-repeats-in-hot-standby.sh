#!/bin/sh
# PgBouncer 1.18.0 greets every client with the in_hot_standby of the pool's first server
# connection, until RECONNECT. libpq relies on that value for target_session_attrs. A read-write
# client therefore rejects a server that has been promoted, and accepts one that has been demoted.
#
# Observed, with target_session_attrs=read-write and SELECT pg_is_in_recovery():
#   after the promotion: session is read-only
#   after RECONNECT:     f
#   after the demotion:  t
set -eu

directory=$(mktemp -d)
trap 'kill ${pid:-} 2>/dev/null || true; ${user:-} pg_ctl -sD "$directory/data" stop || true; rm -rf "$directory"' EXIT
trap 'exit 1' INT TERM
cd "$directory"

mkdir partial
apt-get install -qq --yes --download-only --reinstall --allow-downgrades --no-install-recommends \
    -o Debug::NoLocking=true -o Dir::Cache::archives="$directory" \
    pgbouncer=1.18.0-1+deb12u2 postgresql-15 postgresql-client-15 libpq5 \
    >apt.log 2>&1 || { cat apt.log; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done
LD_LIBRARY_PATH=$(echo "$directory"/lib/*-linux-gnu* "$directory"/usr/lib/*-linux-gnu* | tr ' ' :)
export LD_LIBRARY_PATH PGHOST="$directory" PGUSER=example PGDATABASE=postgres
PATH=$directory/usr/lib/postgresql/15/bin:$directory/usr/sbin:/usr/bin:/bin

cat >pgbouncer.ini <<INI
[databases]
postgres = host=$directory user=example
[pgbouncer]
unix_socket_dir = $directory
auth_type = any
admin_users = example
pool_mode = transaction
INI

# PostgreSQL and PgBouncer do not run as root.
if [ "$(id -u)" -eq 0 ]; then
    chown nobody .
    user="setpriv --reuid nobody --regid nogroup --clear-groups"
fi
start_as_standby() {
    ${user:-} touch data/standby.signal
    ${user:-} pg_ctl -sD data -l log -o "-h '' -k $directory" start
}
in_recovery() {
    psql -XAt "port=6432 target_session_attrs=$1" -c 'SELECT pg_is_in_recovery()' 2>&1 | sed 's/.*failed: //'
}

${user:-} initdb -N -A trust -U example data >/dev/null
start_as_standby
${user:-} pgbouncer pgbouncer.ini >pgbouncer.log 2>&1 &
pid=$!
for _ in $(seq 60); do
    [ "$(in_recovery any)" != t ] || break
    sleep 1
done

${user:-} pg_ctl -sD data promote
promoted=$(in_recovery read-write)
psql -Xq -p 6432 -c RECONNECT pgbouncer
sleep 1 # PgBouncer closes its idle connection in the background.
in_recovery any >/dev/null
reconnected=$(in_recovery read-write)
${user:-} pg_ctl -sD data stop
start_as_standby
demoted=$(in_recovery read-write)

pgbouncer --version | head -n 1
echo "after the promotion: $promoted"
echo "after RECONNECT:     $reconnected"
echo "after the demotion:  $demoted"
[ "$promoted, $reconnected, $demoted" = "session is read-only, f, t" ]
