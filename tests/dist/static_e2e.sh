#!/bin/sh
# Runs the end-to-end tests that depend most on the C library and on OpenSSL with the statically
# linked program in build/dist.
set -eu

cd "$(dirname "$0")/../.."
rm -rf build/static-program
mkdir build/static-program
tar -xzf build/dist/*-linux-"$(dpkg --print-architecture)".tar.gz -C build/static-program \
    --strip-components=1
PROCONSUL_BINARY=$PWD/build/static-program/proconsul /usr/bin/python3 -m pytest -q \
    tests/e2e/agents/test_check_types.py tests/e2e/daemon/test_host_names.py \
    tests/e2e/daemon/test_process.py tests/e2e/tls/test_tls.py \
    tests/e2e/packaging/test_package.py::test_the_unit_allows_the_system_calls_of_a_server
