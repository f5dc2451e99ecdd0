#!/bin/sh
# Fences the old cluster in a cut-over. Run it only as step 6 of "Cut over" in maintenance.md.
#
# It stops unless `green` has caught up.
# Otherwise it ends the old cluster's connections and their open transactions, and
# drops the subscriptions. The last lines show the order of the steps.
set -eu

if [ $# -ne 2 ]; then
    echo "usage: cutover-fence.sh OLD-PRIMARY NEW-PRIMARY" >&2
    exit 2
fi
old=$1 new=$2

export PGDATABASE=postgres PGCONNECT_TIMEOUT=10
# The last setting disables the databases' own event triggers.
export PGOPTIONS='-c synchronous_commit=on -c lock_timeout=30s -c session_replication_role=replica'

# Subqueries for the users' relations, and for the physical replicas.
relations="(SELECT format('%s.%I', relnamespace::regnamespace, relname) AS name, *
    FROM pg_class WHERE oid >= 16384 AND relpersistence <> 't') AS relation"
replicas="(SELECT * FROM pg_stat_replication WHERE replay_lsn IS NOT NULL
    AND pid IN (SELECT pid FROM pg_stat_activity WHERE datname IS NULL)) AS replica"

# sql HOST [OPTION...]
sql() {
    psql -XqAt -v ON_ERROR_STOP=1 -h "$@"
}

# stop_if MESSAGE ROWS
stop_if() {
    if [ "$2" ]; then
        printf 'Stopped in %s: %s:\n%s\n' "$PGDATABASE" "$1" "$2" >&2
        exit 1
    fi
}

# wait_for_no_rows HOST QUERY
wait_for_no_rows() {
    deadline=$(($(date +%s) + 30))
    rows=$(sql $1 -c "$2")
    while [ "$rows" ] && [ "$(date +%s)" -lt $deadline ]; do
        sleep 0.1
        rows=$(sql $1 -c "$2")
    done
    stop_if 'not caught up' "$rows"
}

wait_for_replicas() {
    end=$(sql $1 -c 'SELECT pg_current_wal_lsn()')
    wait_for_no_rows $1 "SELECT application_name FROM $replicas WHERE flush_lsn < '$end'
        UNION SELECT slot_name FROM pg_replication_slots
        WHERE slot_type = 'physical' AND NOT active AND restart_lsn < '$end'"
}

check_database() {
    rows=$(sql $old -c "SELECT 'large objects' FROM pg_largeobject_metadata
        UNION SELECT 'unlogged table ' || name FROM $relations WHERE relkind = 'r' AND relpersistence = 'u'
        UNION SELECT 'prepared transaction ' || gid FROM pg_prepared_xacts
        UNION SELECT 'subscription ' || subname FROM pg_subscription WHERE subenabled")
    stop_if 'not replicated' "$rows"

    # Both sides must list the same tables and columns. Green lists only finished copies.
    tables="SELECT name, ARRAY(SELECT attname || ' ' || format_type(atttypid, atttypmod) FROM pg_attribute
            WHERE attrelid = relation.oid AND attnum > 0 AND NOT attisdropped ORDER BY attname)
        FROM $relations WHERE relkind IN ('r', 'm')"
    wanted=$(sql $old -c "$tables")
    [ "$wanted" ] || return 0
    ready=$(sql $new -c "$tables
        AND (relkind = 'm' OR oid IN (SELECT srrelid FROM pg_subscription_rel WHERE srsubstate = 'r'))")
    stop_if 'tables not ready' "$(printf '%s\n' "$wanted" "$ready" | sort | uniq -u)"

    # A failover of the old cluster removes the slot.
    end=$(sql $old -c 'SELECT pg_current_wal_lsn()')
    wait_for_no_rows $old "SELECT 'green' EXCEPT SELECT 'green' FROM pg_replication_slots, pg_publication
        WHERE slot_name = lower('cutover_$PGDATABASE') AND confirmed_flush_lsn >= '$end'
        AND pubname = 'cutover' AND puballtables AND pubinsert AND pubupdate AND pubdelete AND pubtruncate"

    # Step 4 has stored green's timeline in the comment.
    rows=$(sql $new -c "SELECT subname FROM pg_subscription WHERE subname = lower('cutover_$PGDATABASE')
        AND obj_description(oid, 'pg_subscription') IS DISTINCT FROM left(pg_walfile_name(pg_current_wal_lsn()), 8)")
    stop_if 'green has failed over' "$rows"
}

each_database() {
    databases=$(sql $old -c "SELECT datname FROM pg_database WHERE datallowconn AND datname <> 'template1'")
    for PGDATABASE in $databases; do
        "$1"
    done
}

# The databases come last, because their check reveals a failover.
check() {
    wait_for_replicas $old
    wait_for_replicas $new
    each_database check_database
}

# Spares Patroni, replication and pg_rewind. The role cutover_fence remembers the others.
refuse_logins() {
    sql $old -d postgres -1 -f - <<'SQL'
CREATE ROLE cutover_fence ROLE CURRENT_USER;
SELECT format('GRANT cutover_fence TO %1$I; ALTER ROLE %1$I NOLOGIN', rolname) FROM pg_roles
    WHERE rolcanlogin AND rolname <> current_user AND (rolsuper OR NOT rolreplication)
    AND oid NOT IN (SELECT (aclexplode(proacl)).grantee FROM pg_proc WHERE proname = 'pg_read_binary_file')
    AND NOT EXISTS (SELECT FROM pg_stat_activity WHERE usesysid = pg_roles.oid
        AND (backend_type = 'walsender' OR application_name LIKE 'Patroni%')) \gexec
SQL
}

end_connections() {
    sql "$@" -c "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_type = 'client backend'
        AND pid <> pg_backend_pid() AND application_name NOT LIKE 'Patroni%'" >/dev/null
}

# Each trigger waits for its table's open transactions.
reject_writes() {
    body="BEGIN RAISE read_only_sql_transaction USING MESSAGE = ''read-only after a cut-over''; END"
    sql $old <<SQL
CREATE SCHEMA cutover_fence;
CREATE FUNCTION cutover_fence.reject_write() RETURNS trigger LANGUAGE plpgsql AS '$body';
CREATE FUNCTION cutover_fence.reject_ddl() RETURNS event_trigger LANGUAGE plpgsql AS '$body';
SELECT format('CREATE TRIGGER cutover_fence BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON %s
        EXECUTE FUNCTION cutover_fence.reject_write()', name),
    format('ALTER TABLE %s ENABLE ALWAYS TRIGGER cutover_fence', name)
    FROM $relations WHERE relkind IN ('r', 'p') \gexec
CREATE EVENT TRIGGER cutover_fence ON ddl_command_start EXECUTE FUNCTION cutover_fence.reject_ddl();
ALTER EVENT TRIGGER cutover_fence ENABLE ALWAYS;
SQL
}

copy_sequences() {
    statements=$(sql $old <<SQL
SELECT format('SELECT format(%L, %L, last_value, is_called) FROM %s', 'SELECT setval(%L, %s, %L);', name, name)
    FROM $relations WHERE relkind = 'S' \gexec
SQL
    )
    printf '%s\n' "$statements" | sql $new >/dev/null
}

# pg_dump has created the views in the order of their dependencies.
refresh_views() {
    views=$(sql $old -c "SELECT ARRAY(SELECT name FROM $relations WHERE relkind = 'm' AND relispopulated)")
    sql $new -v views="$views" <<'SQL'
SELECT 'REFRESH MATERIALIZED VIEW ' || view FROM unnest(:'views'::regclass[]) AS view ORDER BY view \gexec
SQL
}

drop_subscription() {
    sql $new -c "DROP SUBSCRIPTION IF EXISTS cutover_$PGDATABASE"
}

check
refuse_logins
end_connections $old
each_database reject_writes
check  # Green now has the last row.
each_database copy_sequences
each_database refresh_views
check  # So have its replicas.
each_database drop_subscription

# An unreachable replica has the fence nevertheless.
for replica in $(sql $old -c "SELECT client_addr FROM $replicas"); do
    end_connections $replica -d target_session_attrs=standby || true
done
end_connections $old
sql $old -c "COMMENT ON ROLE cutover_fence IS 'complete'"
echo 'Ready to move the alias'
