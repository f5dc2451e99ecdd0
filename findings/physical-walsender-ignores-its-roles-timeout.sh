#!/bin/sh
# PostgreSQL 15.20 accepts ALTER ROLE ... SET wal_sender_timeout, and applies it to that role's
# logical replication. A physical replication connection of the same role silently keeps the
# server's value. It does obey PGOPTIONS, so a standby or a backup must bring its own timeout.
#
# Observed, with 5s for the server and 2min for the role:
#   logical: 2min, physical: 5s, physical with PGOPTIONS: 3min
set -eu

directory=$(mktemp -d)
trap '${user:-} pg_ctl -sD "$directory/data" stop || true; rm -rf "$directory"' EXIT
trap 'exit 1' INT TERM
cd "$directory"

mkdir partial
apt-get install -qq --yes --download-only --reinstall --allow-downgrades --no-install-recommends \
    -o Debug::NoLocking=true -o Dir::Cache::archives="$directory" \
    postgresql-15=15.20-0+deb12u1 postgresql-client-15=15.20-0+deb12u1 libpq5=15.20-0+deb12u1 \
    >apt.log 2>&1 || { cat apt.log; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done
LD_LIBRARY_PATH=$(echo "$directory"/lib/*-linux-gnu* "$directory"/usr/lib/*-linux-gnu* | tr ' ' :)
export LD_LIBRARY_PATH PGHOST="$directory" PGUSER=example PGDATABASE=postgres
PATH=$directory/usr/lib/postgresql/15/bin:/usr/bin:/bin

# PostgreSQL does not run as root.
if [ "$(id -u)" -eq 0 ]; then
    chown nobody .
    user="setpriv --reuid nobody --regid nogroup --clear-groups"
fi
${user:-} initdb -N -A trust -U example data >/dev/null
${user:-} pg_ctl -sD data -l log -o "-h '' -k $directory -c wal_sender_timeout=5s" start
psql -Xqc "ALTER ROLE example SET wal_sender_timeout = '2min'"

show='SHOW wal_sender_timeout'
logical=$(psql -XAt replication=database -c "$show")
physical=$(psql -XAt replication=true -c "$show")
own=$(PGOPTIONS='-c wal_sender_timeout=3min' psql -XAt replication=true -c "$show")

postgres --version
echo "logical: $logical, physical: $physical, physical with PGOPTIONS: $own"
[ "$logical $physical $own" = "2min 5s 3min" ]
