#!/bin/sh
# Copies the schema of $PGDATABASE to `green`, and subscribes to its tables there. This is step 4 of
# "Cut over" in maintenance.md. It also needs PGUSER and PGPASSWORD. The subscription takes over
# PGSSLMODE and PGSSLROOTCERT.
#
# The commands empty the extensions' tables on `green`, so check that no application has used it.

if [ $# -ne 2 ]; then
    echo "usage: cutover-subscribe.sh OLD-PRIMARY NEW-PRIMARY" >&2
    exit 2
fi
old=$1 new=$2
tls="${PGSSLMODE:+sslmode=$PGSSLMODE} ${PGSSLROOTCERT:+sslrootcert=$PGSSLROOTCERT}"

schema=$(pg_dump -h $old --schema-only) &&
    printf '%s\n' "$schema" | psql -Xq -v ON_ERROR_STOP=1 -h $new -1 -f - &&
    psql -X -h $old -c 'CREATE PUBLICATION cutover FOR ALL TABLES' &&
    psql -X -v ON_ERROR_STOP=1 -h $new <<SQL
SET session_replication_role = replica;
-- The copy includes the extensions' rows.
SELECT format('TRUNCATE %s CASCADE', oid::regclass) FROM pg_class, pg_depend
    WHERE classid = 'pg_class'::regclass AND objid = oid AND relkind = 'r' AND deptype = 'e' \gexec
SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8) AS timeline \gset
CREATE SUBSCRIPTION cutover_$PGDATABASE
    CONNECTION 'host=$old dbname=$PGDATABASE user=$PGUSER password=$PGPASSWORD $tls' PUBLICATION cutover;
COMMENT ON SUBSCRIPTION cutover_$PGDATABASE IS :'timeline';
SQL
