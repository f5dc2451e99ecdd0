#!/bin/sh
# Provides the current releases of other software to `tests/run.sh --current`. Needs root.
#   current.sh fetch                 downloads them, and prints their versions
#   current.sh build [TARGET...]     builds in build/current with the newest tools
#   current.sh all COMMAND...        runs a command for which they replace the installed ones
#   current.sh pgbouncer COMMAND...  the same for PgBouncer only
# With `pgbouncer`, a test can still upgrade from the installed Patroni to the current one, which is
# in PATRONI_PATH. If the caller sets that variable, its Patroni counts as the current one.
# Nothing is installed. Remove build/current-releases to get newer releases.
set -eu

sources=$(cd "$(dirname "$0")/../.." && pwd)
releases=$sources/build/current-releases
postgresql_major=18
# Other users run these programs, and may not be able to read the source tree. `debian` is therefore
# the mount point of the unpacked packages.
debian=/usr/local/lib/proconsul-current
modules=usr/lib/python3/dist-packages
libraries=usr/lib/$(/usr/bin/gcc -print-multiarch)
patroni=${PATRONI_PATH:-$releases/debian/$modules}/patroni

fail() {
    echo "current.sh: $*" >&2
    exit 1
}

fetch_debian() {
    sh "$sources/tests/tools/get_debian.sh" "$releases/debian" testing \
        patroni python3-consul pgbouncer \
        libc6 libcares2 libevent-2.1-7t64 libssl3t64 libsystemd0 libldap2 libsasl2-2 libpam0g \
        libaudit1 libcap-ng0 libzstd1 zlib1g
    [ ! -e "$releases/pgbouncer" ] || return 0
    # PgBouncer needs its own C library, so that library's loader starts it. The process gets the name
    # of the loader's file, and tests look for it by name.
    cp "$releases/debian/$libraries"/ld-linux*.so.? "$releases/debian/pgbouncer"
    printf '#!/bin/sh\nexec %s --library-path %s %s "$@"\n' $debian/pgbouncer "$debian/$libraries" \
        $debian/usr/sbin/pgbouncer >"$releases/pgbouncer"
    chmod 755 "$releases/pgbouncer"
}

# fetch_conda DIRECTORY PREFIX PACKAGE...
fetch_conda() {
    sh "$sources/tests/tools/get_conda.sh" "$@" >/dev/null
}

fetch_postgresql() {
    mkdir -p -m 755 "$releases/postgresql"
    fetch_conda "$releases/postgresql/$postgresql_major" /usr/lib/postgresql/$postgresql_major \
        postgresql=$postgresql_major
}

# CMake's package needs an older OpenSSL than the newest, so it has a directory of its own.
fetch_tools() {
    fetch_conda "$releases/gcc" "$releases/gcc" gcc openssl cmocka
    fetch_conda "$releases/tools" "$releases/tools" cmake opentofu
}

# conda_version DIRECTORY PACKAGE
conda_version() {
    basename "$releases/$1/conda-meta/$2"-[0-9]*.json | cut -d - -f 2
}

# module_version DISTRIBUTION
module_version() {
    basename "$releases/debian/$modules/$1"-[0-9]*-info | sed 's/.*-\([0-9.]*\)[.].*-info$/\1/'
}

# These functions print the versions that the packages state, not those of the running programs.
pgbouncer_version() {
    zcat "$releases/debian/usr/share/doc/pgbouncer/changelog.Debian.gz" |
        sed -n '1s/^pgbouncer (\([0-9.]*\).*/PgBouncer \1/p'
}

database_versions() {
    sed -n "s/^__version__ = '\(.*\)'/Patroni \1/p" "$patroni/version.py"
    echo "python3-consul $(module_version py_consul)"
    echo "PostgreSQL $(conda_version postgresql/$postgresql_major postgresql)"
}

tool_versions() {
    echo "GCC $(conda_version gcc gcc)"
    echo "CMake $(conda_version tools cmake)"
    echo "OpenSSL $(conda_version gcc openssl)"
    echo "cmocka $(conda_version gcc cmocka)"
    echo "OpenTofu $(conda_version tools opentofu)"
}

build() {
    PATH=$releases/tools/bin:$PATH CC=$releases/gcc/bin/gcc \
        PKG_CONFIG_PATH=$releases/gcc/lib/pkgconfig sh "$sources/tests/build.sh" current "$@"
    cd "$sources/build/current"
    grep -q "^CMAKE_COMMAND:.*=$releases/" CMakeCache.txt || fail "the build has used another CMake"
    grep -qa "GCC: (conda-forge gcc $(conda_version gcc gcc)-" proconsul ||
        fail "the build has used another compiler"
    for library in libssl libcmocka; do
        ldd tests/test_server_stream_tls | grep -q "$library.* => $releases/" ||
            fail "the build has used another $library"
    done
}

# replace TARGET SOURCE: the booted hosts of the tests repeat each read-only mount below /usr.
replace() {
    mount --bind -o ro "$2" "$1"
}

# run all|pgbouncer COMMAND...: the harness checks that it gets the releases in PROCONSUL_RELEASES.
run() {
    mkdir -p $debian
    replace $debian "$releases/debian"
    replace $debian/$modules/patroni "$patroni"
    replace /usr/sbin/pgbouncer "$releases/pgbouncer"
    PROCONSUL_RELEASES=$(pgbouncer_version)
    if [ "$1" = all ]; then
        replace /$modules/patroni $debian/$modules/patroni
        replace /$modules/consul $debian/$modules/consul
        replace /usr/lib/postgresql "$releases/postgresql"
        PROCONSUL_RELEASES=$(pgbouncer_version && database_versions)
    fi
    shift
    unset PGBOUNCER
    export PROCONSUL_RELEASES PATRONI_PATH=$debian/$modules
    exec "$@"
}

case ${1:-} in
fetch)
    fetch_debian
    fetch_postgresql
    fetch_tools
    database_versions
    pgbouncer_version
    tool_versions
    ;;
build)
    shift
    fetch_tools
    build "$@"
    ;;
all | pgbouncer)
    fetch_debian
    [ "$1" != all ] || fetch_postgresql
    exec unshare --mount sh "$0" unshared "$@"
    ;;
unshared)
    shift
    run "$@"
    ;;
*) fail "usage: current.sh fetch | build [TARGET...] | all COMMAND... | pgbouncer COMMAND..." ;;
esac
