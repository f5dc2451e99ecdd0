#!/bin/sh
# Builds the program in build/rhel-9 with the versions of the tools and libraries that RHEL 9 has,
# and runs the tests that depend most on them. They are conda-forge's builds, without Red Hat's
# patches. The script needs root and micromamba.
set -eu

cd "$(dirname "$0")/../.."
. server/package/debian.sh
top=$PWD/build/rhel-9
unit_tests="test_kv_store test_kv_store_errors test_kv_store_space test_kv_store_transactions
test_kv_store_checksum test_kv_pages test_server_script test_server_resolve
test_server_stream test_server_http_framing"

# fetch DIRECTORY ARGUMENT...: each directory is resolved alone, because the recipes of these old
# versions contradict each other.
fetch() {
    prefix=$top/$1
    shift
    [ ! -e "$prefix/complete" ] || return 0
    rm -rf "$prefix"
    micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge "$@"
    touch "$prefix/complete"
}

# describe MODULE VERSION LIBRARY: writes the file for pkg-config of a library in $top/other.
describe() {
    printf '%s\n' "Name: $1" "Description: $1" "Version: $2" "Cflags: -I$top/other/include" \
        "Libs: -L$top/other/lib -l$3" >"$top/other/lib/pkgconfig/$1.pc"
}

mkdir -p "$top/other/include" "$top/other/lib/pkgconfig"
install_packages "$top/install.log" node-llhttp
fetch tools cmake=3.20 gcc_impl_linux-64=11 sysroot_linux-64=2.34
fetch baseos libuv=1.41 c-ares=1.19.1 jansson=2.14 lmdb=0.9.29 openssl=3.0.7 zlib=1.2.11
fetch first-c-ares --no-deps c-ares=1.17.1
fetch http2 --no-deps libnghttp2=1.43
fetch msgpack --no-deps msgpack-c=3.3
compiler=$top/tools/bin/x86_64-conda-linux-gnu-gcc

# conda-forge has neither llhttp nor cmocka, so they come from Debian.
cp -p /usr/share/include/llhttp/llhttp.h /usr/include/cmocka.h "$top/other/include"
cp -a /usr/lib/"$(cc -print-multiarch)"/libcmocka.so* "$top/other/lib"
"$compiler" -shared -fPIC -DLLHTTP_STRICT_MODE=1 -I"$top/other/include" /usr/share/llhttp/*.c \
    -o "$top/other/lib/libllhttp.so"
describe libllhttp 8.1 llhttp
describe cmocka "$(pkg-config --modversion cmocka)" cmocka

# Hide this machine's libraries. LMDB then has no file for pkg-config.
export PKG_CONFIG_LIBDIR=/nonexistent
"$top/tools/bin/cmake" -S . -B "$top/build" -G Ninja \
    -DCMAKE_C_COMPILER="$compiler" -DCMAKE_BUILD_TYPE=None -DPROCONSUL_WERROR=ON \
    -DCMAKE_PREFIX_PATH="$top/baseos;$top/http2;$top/msgpack;$top/other"
nice ninja -C "$top/build" -j "$(nproc)" proconsul $unit_tests

for name in $unit_tests; do
    "$top/build/tests/$name"
done
# RHEL 9 began with an older c-ares.
for name in a_cancelled_lookup_closes_its_socket_and_calls_nothing \
    a_lookup_times_out_and_delays_no_other ipv4_addresses_survive_a_server_that_ignores_aaaa; do
    LD_PRELOAD=$top/first-c-ares/lib/libcares.so.2 "$top/build/tests/test_server_resolve" $name
done
PROCONSUL_BINARY=$top/build/proconsul /usr/bin/python3 -m pytest -q \
    tests/e2e/agents/test_check_types.py tests/e2e/daemon/test_host_names.py \
    tests/e2e/tls/test_tls.py tests/e2e/patroni/test_patroni.py \
    tests/e2e/storage/test_backup.py::test_backups_are_rotated_and_restore_a_rebuilt_cluster
