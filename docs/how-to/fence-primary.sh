#!/bin/sh
# Stops a PostgreSQL primary that has neither the leader lock nor a working Patroni. Run it as
# PostgreSQL's user, from a watch of the leader key (see fencing.md). In any doubt, it does nothing.
#
# CONSUL_HTTP_ADDR and CONSUL_HTTP_TOKEN_FILE select the agent and the token. curl reads further
# options, such as certificates, from ~/.curlrc.
set -u

if [ $# -ne 4 ]; then
    echo "usage: fence-primary.sh KEY-PREFIX MEMBER DATA-DIRECTORY PATRONI-URL" >&2
    exit 2
fi
prefix=$1 member=$2 data=$3 patroni=$4

fail() {
    echo "fence-primary: $*" >&2
    exit 1
}

# A unit from the manual of 1.2.0 has the token itself in its environment.
print_token() {
    if [ -n "${CONSUL_HTTP_TOKEN_FILE:-}" ]; then
        cat "$CONSUL_HTTP_TOKEN_FILE"
    else
        echo "${CONSUL_HTTP_TOKEN:-}"
    fi
}

# Prints a key's value, a space and the HTTP status. The token stays out of the process list.
read_key() {
    print_token | sed 's/^/X-Consul-Token: /' |
        curl -sS --noproxy '*' --max-time 10 --header @- --write-out ' %{http_code}' \
            "${CONSUL_HTTP_ADDR:-127.0.0.1:8500}/v1/kv/$prefix/$1?raw&consistent"
}

[ -r "$data/PG_VERSION" ] || fail "failed to read the data directory $data"

# A missing leader key proves nothing unless the prefix and the token are right.
config=$(read_key config)
[ "${config##* }" = 200 ] || fail "failed to read $prefix/config: check the prefix and the token"
case $config in
*'"pause":false'* | *'"pause": false'*) ;;
*'"pause"'*) exit 0 ;;
esac

if [ -e "$data/standby.signal" ] || ! grep -qs '^ready' "$data/postmaster.pid"; then
    exit 0
fi

# A working Patroni demotes PostgreSQL itself, or has a reason not to, such as failsafe_mode.
status=$(curl -s --noproxy '*' --max-time 2 -o /dev/null -w '%{http_code}' "$patroni/liveness")
case "$? $status" in
'0 200') exit 0 ;;
'0 503' | '7 000' | '28 000') ;; # Patroni's loop is stuck, its port is closed, or it is frozen.
*) fail "failed to request $patroni/liveness: check the URL and the certificates" ;;
esac

# The lock is read last, because the watch's event can be older than this member's promotion.
case $(read_key leader) in
"$member 200") exit 0 ;;
*' 200' | ' 404') ;;
*) fail "failed to read $prefix/leader" ;;
esac

# After a crash, the file can name an unrelated process. A postmaster runs in its data directory.
read -r pid <"$data/postmaster.pid" || exit 0
[ "$(readlink "/proc/$pid/cwd")" = "$(realpath "$data")" ] || exit 0
pg_ctl=$(dirname "$(readlink "/proc/$pid/exe")")/pg_ctl
[ -x "$pg_ctl" ] || fail "failed to find $pg_ctl"

# The open transactions are lost, but no commit is.
echo "fence-primary: stopping PostgreSQL, because $member has no lock and no working Patroni" >&2
set -- "$pg_ctl" stop --mode=immediate --no-wait --silent --pgdata="$data"
if [ -O "$data" ]; then
    exec "$@"
fi
# Root must not signal a process that a file names, so the owner of the data directory does it.
exec runuser -u "$(stat -L -c %U "$data")" -- "$@"
