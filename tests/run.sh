#!/bin/sh
# Installs what is missing, builds the program, and runs the tests that have one label:
#   sh tests/run.sh             unit tests, recordings, simulators and a real failover; 4 minutes
#   sh tests/run.sh --system    end-to-end tests and ASan; needs root
#   sh tests/run.sh --deep      the slowest end-to-end tests, more seeds, and mutants; needs root
#   sh tests/run.sh --analysis  repeats under the sanitizers, fuzzers and clang-tidy; needs root
#   sh tests/run.sh --release   real Consul and the longer guides; needs root
#   sh tests/run.sh --dist      builds and tests the release files; needs root
#   sh tests/run.sh --current   the newest Patroni, PostgreSQL, PgBouncer and compiler; needs root
#   sh tests/run.sh --consul    only the tests with real Consul, from CONSUL_BINARY; needs root
# Further arguments go to ctest, as in `sh tests/run.sh -R patroni`. The last line of the output is
# "N passed, M failed", and the exit status agrees with it. See docs/internals/testing.md.
set -u

cd "$(dirname "$0")/.." || exit 1
. server/package/debian.sh

packages_default="libcmocka-dev mold patroni postgresql dnsmasq-base
bind9-dnsutils iproute2 openssl procps python3 python3-pytest python3-consul python3-cryptography
python3-dnspython python3-grpcio python3-h2 python3-msgpack python3-psycopg2 python3-selenium
python3-yaml"
# Versions of clang-format disagree about the same style file, so the version is fixed.
packages_system="clang-format-19 black python3-flake8 mypy curl ldnsutils nftables musl-tools pgbouncer
unbound prometheus bind9 dnsdist haproxy knot-resolver libnginx-mod-stream nginx pdns-recursor
pgpool2 libsystemd-shared systemd strace ca-certificates file lintian e2fsprogs chromium
chromium-driver fonts-dejavu-core python3-psutil python3-requests python3-aiodns python3-protobuf
mkdocs-material python3-markdown-it jq"
packages_deep="clang clang-tidy libclang-rt-dev podman podman-compose crun netavark aardvark-dns
iptables debootstrap git etcd-server etcd-client python3-etcd ansible-core ansible-lint
openssh-server sudo elfutils libfaketime python3-matplotlib dbus dnf rpm wrk pgbackrest"
packages_drivers="python3-sqlalchemy python3-psycopg python3-psycopg-pool python3-asyncpg
ruby-activerecord ruby-pg default-jdk-headless libpostgresql-jdbc-java libhikaricp-java
golang-github-lib-pq-dev golang-github-jackc-pgx-v4-dev"

fail() {
    echo "run.sh: $*" >&2
    exit 1
}

# require_capability NAME NUMBER PURPOSE: the numbers are those of <linux/capability.h>.
require_capability() {
    effective=0x$(sed -n 's/^CapEff:[[:space:]]*//p' /proc/self/status)
    [ $((effective >> $2 & 1)) -eq 1 ] || fail "--$label needs $1, to $3"
}

require_privileges() {
    [ "$(id -u)" -eq 0 ] || fail "--$label needs root; the default tests do not"
    require_capability CAP_SYS_ADMIN 21 "create namespaces and mount file systems"
    require_capability CAP_NET_ADMIN 12 "create network links and filter packets"
    require_capability CAP_SYS_CHROOT 18 "run programs in other root directories"
    unshare --mount --net --pid --fork true ||
        fail "--$label needs mount, network and PID namespaces"
    losetup --find >/dev/null || fail "--$label needs loop devices, to freeze and fill disks"
}

# require_version NAME MINIMUM URL COMMAND...: the first number in the command's output is the
# version. Debian's packages of these programs are too old.
require_version() {
    name=$1 minimum=$2 url=$3
    shift 3
    found=$("$@" 2>/dev/null | grep -o '[0-9][0-9.]*' | head -n 1)
    printf '%s\n' "$minimum" "$found" | sort --check=quiet --version-sort ||
        fail "--$label needs $name $minimum or later in PATH (found: ${found:-none}); see $url"
}

label=default
case ${1:-} in
--system | --deep | --analysis | --release | --dist | --current | --consul)
    label=${1#--}
    shift
    ;;
'' | -[A-Zj]*) ;;
*) fail "usage: run.sh [--system|--deep|--analysis|--release|--dist|--current|--consul] [-R PATTERN]" ;;
esac

packages="$(build_packages) $packages_default"
if [ $label = default ]; then
    preset=dev targets=all
else
    require_privileges
    case $label in system | deep | analysis | current)
        require_version Node.js 26 https://nodejs.org/en/download node --version
        ;;
    esac
    case $label in deep | release | current)
        require_version Go 1.27 https://go.dev/dl/ go version
        ;;
    esac
    preset=release targets=programs
    packages="$packages $packages_system"
    [ $label = system ] || packages="$packages $packages_deep"
    [ $label != deep ] || packages="$packages $packages_drivers"
    [ $label != current ] || packages="$packages $packages_drivers" targets=proconsul
    [ $label != deep ] || targets="programs sim_mutants proconsul_mutants regex_compare"
    [ $label != analysis ] || targets="all replay_allocations"
fi

log=build/$preset/setup.log
{ mkdir -p build/$preset && touch $log; } ||
    fail "cannot write to $PWD/build; if root created it, remove it or change its owner"
install_packages $log $packages || exit 1
# A fresh debootstrap root has no /etc/hosts, and tests resolve localhost.
if [ ! -e /etc/hosts ] && [ -w /etc ]; then
    echo "127.0.0.1 localhost" >/etc/hosts
fi
if [ $label = release ]; then
    for commit in $(awk '/^[0-9]/ { print $3 }' tests/stability/releases); do
        git cat-file -e $commit || fail "--release needs the commit $commit in this copy's git history"
    done
fi
if [ $label = release ] || [ $label = current ]; then
    sh tests/tools/get_conda.sh build/conda >/dev/null || fail "--$label needs PostgreSQL 17"
fi
if [ $label = current ]; then
    echo "Fetching the current releases. Testing with:"
    sh tests/platforms/current.sh fetch ||
        fail "--current needs Debian's testing release and conda-forge"
fi
if [ $label = release ] || [ $label = consul ]; then
    CONSUL_BINARY=$(sh tests/tools/get_consul.sh build/consul) || fail "--$label needs real Consul"
    echo "Testing with $("$CONSUL_BINARY" version | head -n 1)."
    export CONSUL_BINARY
fi

echo "Building in build/$preset; $log shows the progress."
if ! sh tests/build.sh $preset $targets >>$log 2>&1; then
    tail -n 40 $log >&2
    fail "the build failed (see $log)"
fi

# Hundreds of runs of pytest import the same modules, and should compile them only once.
unset PYTHONDONTWRITEBYTECODE
# Most tests wait for elections and timeouts, so several share a core. Those of the other labels
# compute more, or run larger sites.
case $label in
default | system) tests_per_core=6 ;;
*) tests_per_core=4 ;;
esac
exec python3 tests/tools/tally.py build/$preset -L "^$label\$" \
    -j $((tests_per_core * $(nproc))) "$@"
