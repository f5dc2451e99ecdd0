#!/bin/sh
# Entry point of the container image. It accepts the arguments and variables of Consul's image;
# docs/how-to/container.md lists them.
set -eu

# The kernel discards signals that process 1 has no handler for.
trap 'exit 1' INT TERM

data_dir=${CONSUL_DATA_DIR:-/consul/data}
config_dir=${CONSUL_CONFIG_DIR:-/consul/config}

# address_option OPTION INTERFACE: prints the option that selects the interface's IPv4 address, or
# nothing if INTERFACE is empty.
address_option() {
    [ -z "$2" ] || printf '%s={{ GetInterfaceIP "%s" }}' "$1" "$2"
}

# The agent's user owns these directories and their parent, and can have left links for root.
for dir in "${data_dir%/}" "${config_dir%/}"; do
    if [ "$(id -u)" -eq 0 ] && [ -L "$dir" ] && [ "$(stat -c %u "$dir")" -ne 0 ]; then
        echo "$dir is a link that root has not made. Replace it with a directory." >&2
        exit 1
    fi
done

if [ -n "${CONSUL_LOCAL_CONFIG:-}" ]; then
    printf '%s\n' "$CONSUL_LOCAL_CONFIG" | dd of="$config_dir/local.json" oflag=nofollow status=none
fi

case ${1:-} in
agent)
    shift
    bind=${CONSUL_BIND:-$(address_option -bind "${CONSUL_BIND_INTERFACE:-}")}
    client=${CONSUL_CLIENT:-$(address_option -client "${CONSUL_CLIENT_INTERFACE:-}")}
    # The user's options come last, so that they take precedence.
    set -- consul agent -data-dir="$data_dir" -config-dir="$config_dir" \
        ${bind:+"$bind"} ${client:+"$client"} "$@"
    ;;
consul | proconsul) ;;
'' | -*) set -- consul "$@" ;;
*)
    # A word that is not a Proconsul command is another program, such as sh.
    consul "$1" -help >/dev/null 2>&1 || exec "$@"
    set -- consul "$@"
    ;;
esac

if [ "$(id -u)" -ne 0 ] || [ -n "${CONSUL_DISABLE_PERM_MGMT+set}" ]; then
    exec "$@"
fi

uid=${CONSUL_UID:-$(id -u consul)}
gid=${CONSUL_GID:-$(id -g consul)}
mkdir -p "$data_dir"
# A new bind mount belongs to root, so change its owner. That fails on a read-only mount, which may
# be usable anyway.
for dir in "$data_dir" "$config_dir"; do
    [ "$(stat -c %u "$dir")" = "$uid" ] || chown "$uid:$gid" "$dir" || true
done

capabilities=-all${CONSUL_ALLOW_PRIVILEGED_PORTS+,+net_bind_service}
HOME=/consul exec setpriv --reuid "$uid" --regid "$gid" --clear-groups \
    --inh-caps "$capabilities" --ambient-caps "$capabilities" "$@"
