#!/bin/sh
# Entry point of the example site's hosts: `start.sh database` or `start.sh application`. Each runs
# a client agent beside its program, which thus reaches the agent at 127.0.0.1.
set -eu

# The kernel discards signals that process 1 has no handler for.
trap 'exit 1' INT TERM
as_postgres='setpriv --reuid postgres --regid postgres --init-groups'

# start_agent OPTION...: an agent that exits is started again. Stopping the container instead would
# cause a failover.
start_agent() {
    while :; do
        docker-entrypoint.sh agent -retry-join server1 -retry-join server2 -retry-join server3 \
            -hcl 'check_ca_file = "/etc/patroni/database-ca.pem"' "$@" || sleep 1
    done &
}

# Whichever container starts first creates the passwords, the fence's key and the database CA, in a
# volume that all share. The description has one member, which stands for each container in turn.
# The containers' addresses are unknown, so PostgreSQL admits its subnet. The lock is held until
# unlock_site.
lock_site() {
    exec 9</site
    flock 9
    if [ ! -e /site/shop/ready ]; then
        rm -rf /site/shop
        proconsul site create -dir /site/shop -server unused=192.0.2.1 -database member=192.0.2.2 \
            -scope shop -pg-version "$(ls /usr/lib/postgresql)" >/dev/null
        sed -i 's/admit = "named"/admit = "subnets"/' /site/shop/description.hcl
        mkdir -p /site/shop/local/patroni/shop
        echo 'bootstrap { post_init = "psql -f /etc/patroni/create.sql -d" }' \
            >/site/shop/local/patroni/shop.hcl
        touch /site/shop/ready
    fi
    install -m 0644 /site/shop/database-ca.pem /etc/patroni/
}

unlock_site() {
    exec 9<&-
}

# The fence runs in PostgreSQL's container, whose processes, network and data directory it needs. A
# fence that exits is started again, and finds its lease in its directory.
start_fence() {
    rm -rf /run/proconsul-fence
    install -d -o postgres -m 0700 /run/proconsul-fence
    (
        export RUNTIME_DIRECTORY=/run/proconsul-fence
        trap 'kill $!; wait; exit' TERM
        while :; do
            $as_postgres proconsul fence /etc/patroni/fence-shop.conf &
            wait $! || sleep 1
        done
    ) &
    fence=$!
}

# The fence stops after Patroni, so that it can tell the other members that PostgreSQL has stopped.
run_patroni() {
    HOME=/var/lib/postgresql $as_postgres patroni /etc/patroni/config.yml &
    patroni=$!
    trap 'kill $patroni' INT TERM
    # A signal interrupts the first wait.
    status=0
    wait $patroni || wait $patroni || status=$?
    kill $fence
    wait $fence || true
    exit $status
}

run_database() {
    lock_site
    # The container can get another address at each start, and then gets a certificate for it.
    address=$(hostname -I | cut -d ' ' -f 1)
    sed -i "/\"192.0.2.1\"/! s/address = \"[^\"]*\"/address = \"$address\"/" /site/shop/description.hcl
    echo "name = \"$(hostname)\"" >/site/shop/local/patroni/shop/member.hcl
    proconsul site generate -dir /site/shop >/dev/null
    files=/site/shop/hosts/member
    install -o postgres -m 0600 $files/config-shop.yml /etc/patroni/config.yml
    install -o postgres -m 0600 $files/server-shop.* $files/fence-shop.conf \
        /site/shop/roles/shop/create.sql /etc/patroni/
    unlock_site
    start_agent
    start_fence
    run_patroni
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
    lock_site
    PGPASSWORD=$(cat /site/shop/roles/shop/shop.password)
    unlock_site
    start_resolver
    export PGHOST=master.shop.service.consul PGUSER=shop PGDATABASE=shop PGPASSWORD
    export PGSSLMODE=verify-full PGSSLROOTCERT=/etc/patroni/database-ca.pem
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
