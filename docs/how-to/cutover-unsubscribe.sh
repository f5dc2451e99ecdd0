#!/bin/sh
# Drops the subscription, the publication and the slot of $PGDATABASE; see maintenance.md.
#
# To give up or to begin again, run it for each database.
# The copy on `green` cannot catch up afterwards.

if [ $# -ne 2 ]; then
    echo "usage: cutover-unsubscribe.sh OLD-PRIMARY NEW-PRIMARY" >&2
    exit 2
fi
old=$1 new=$2

# This command may fail if `green` or the subscription is gone.
psql -X -h $new -c "ALTER SUBSCRIPTION cutover_$PGDATABASE DISABLE" \
    -c "ALTER SUBSCRIPTION cutover_$PGDATABASE SET (slot_name = NONE)" -c "DROP SUBSCRIPTION cutover_$PGDATABASE" || true
slot="FROM pg_replication_slots WHERE slot_name = lower('cutover_$PGDATABASE')"
psql -X -v ON_ERROR_STOP=1 -h $old -c 'DROP PUBLICATION IF EXISTS cutover' \
    -c "SELECT pg_terminate_backend(active_pid, 30000) $slot" -c "SELECT pg_drop_replication_slot(slot_name) $slot"
