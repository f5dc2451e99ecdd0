#!/bin/sh
# Removes the fence of cutover-fence.sh, as "Go back" in maintenance.md describes.
#
# It drops only the fence's objects, and stops if the alias has moved.
set -eu

if [ $# -ne 1 ]; then
    echo "usage: cutover-unfence.sh OLD-PRIMARY" >&2
    exit 2
fi
old=$1

export PGDATABASE=postgres PGOPTIONS='-c session_replication_role=replica'
sql() {
    psql -XqAt -v ON_ERROR_STOP=1 -h $old "$@"
}

state=$(sql -c "SELECT coalesce(shobj_description(oid, 'pg_authid'), 'begun') FROM pg_roles WHERE rolname = 'cutover_fence'")
[ "$state" ] || exit 0
if [ "$state" = moved ]; then
    echo 'Stopped: the alias has moved, so green may have newer rows' >&2
    exit 1
fi
sql -c 'COMMENT ON ROLE cutover_fence IS NULL'

databases=$(sql -c "SELECT datname FROM pg_database WHERE datallowconn AND datname <> 'template1'")
for database in $databases; do
    sql -d $database <<'SQL'
DROP EVENT TRIGGER IF EXISTS cutover_fence;
SELECT 'DROP TRIGGER cutover_fence ON ' || tgrelid::regclass FROM pg_trigger WHERE tgname = 'cutover_fence' \gexec
DROP SCHEMA IF EXISTS cutover_fence CASCADE;
SQL
done

sql -1 -f - <<'SQL'
SELECT format('ALTER ROLE %s LOGIN', member::regrole) FROM pg_auth_members WHERE roleid = 'cutover_fence'::regrole \gexec
DROP ROLE cutover_fence;
SQL
