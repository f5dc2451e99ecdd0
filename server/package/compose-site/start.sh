#!/bin/sh
# Entry point of the example site's hosts: `start.sh database` or `start.sh application`. Each runs
# a client agent beside its program, which thus reaches the agent at 127.0.0.1.
set -eu

# The kernel discards signals that process 1 has no handler for.
trap 'exit 1' INT TERM

# start_agent OPTION...: an agent that exits is started again. Stopping the container instead would
# cause a failover.
start_agent() {
    while :; do
        docker-entrypoint.sh agent -retry-join server1 -retry-join server2 -retry-join server3 \
            "$@" || sleep 1
    done &
}

# Whichever container starts first generates Patroni's configuration and the passwords, in a volume
# that all share. The description has one host, which stands for each member.
generate_files() {
    flock /site sh -ec '
        if [ ! -e /site/shop/secrets.json ]; then
            rm -rf /site/shop
            proconsul site create -dir /site/shop -server member=192.0.2.1 -database member \
                -scope shop -pg-version "$(ls /usr/lib/postgresql)"
        fi
        proconsul site generate -dir /site/shop' >/dev/null
}

run_database() {
    generate_files
    install -o postgres -m 0600 /site/shop/hosts/member/config-shop.yml /etc/patroni/config.yml
    start_agent
    # The container can get another address at each start.
    address=$(hostname -I | cut -d ' ' -f 1)
    PATRONI_NAME=$(hostname)
    export PATRONI_NAME HOME=/var/lib/postgresql
    export PATRONI_POSTGRESQL_CONNECT_ADDRESS="$address:5432"
    export PATRONI_RESTAPI_CONNECT_ADDRESS="$address:8008"
    exec setpriv --reuid postgres --regid postgres --init-groups patroni /etc/patroni/config.yml
}

# Makes the agent the container's only name server. It forwards other names, such as those of the
# containers, to the engine's name server.
start_resolver() {
    # Docker keeps an edited resolv.conf when the container restarts.
    grep -qx 'nameserver 127.0.0.1' /etc/resolv.conf || cp /etc/resolv.conf /etc/resolv.conf.engine
    recursor=$(awk '$1 == "nameserver" { print $2; exit }' /etc/resolv.conf.engine)
    echo 'nameserver 127.0.0.1' >/etc/resolv.conf
    export CONSUL_ALLOW_PRIVILEGED_PORTS=
    start_agent -dns-port 53 -recursor "$recursor"
}

# Writes a row each second. Each new connection looks up the primary's name again.
run_application() {
    generate_files
    start_resolver
    PGPASSWORD=$(cat /site/shop/postgres-shop.password)
    export PGHOST=master.shop.service.consul PGUSER=postgres PGPASSWORD
    export PGCONNECT_TIMEOUT=2 PGOPTIONS='-c client_min_messages=warning'
    while sleep 1; do
        timeout 10 psql -qAt -c "
            CREATE TABLE IF NOT EXISTS visits (id serial PRIMARY KEY);
            INSERT INTO visits DEFAULT VALUES
                RETURNING format('wrote row %s on %s', id, host(inet_server_addr()))" || true
    done
}

case ${1:-} in
database) run_database ;;
application) run_application ;;
*)
    echo "usage: start.sh database | application" >&2
    exit 2
    ;;
esac
