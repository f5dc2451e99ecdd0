#!/bin/sh
# Checks all Python files with black and flake8, and the types of tests/harness with mypy. With
# --fix, it first formats them. It needs the packages black, python3-flake8 and mypy.
#
# The style of black changes every year, and the sources follow the version in Debian 12. On a
# system with another version, this script does not check the format, and says so.
set -eu
cd "$(dirname "$0")/../.."

case "$*" in
"") black_mode=--check ;;
--fix) black_mode= ;;
*)
    echo "usage: $0 [--fix]" >&2
    exit 2
    ;;
esac

# Prints the modules, and the scripts without an extension whose first line names Python.
python_files() {
    find server tests -type f -name '*.py'
    find tests -type f ! -name '*.*' \
        -exec awk '/^#!.*python/ { print FILENAME } { nextfile }' {} +
}

files=$(python_files)
status=0
version=$(/usr/bin/python3 -c 'import black; print(black.__version__)')
case "$version" in
23.*) /usr/bin/python3 -m black --config tests/lint/black.toml $black_mode $files || status=1 ;;
*) echo "NOT TESTED: the format of the Python code, because it needs black 23 and not $version" ;;
esac
/usr/bin/python3 -m flake8 $files || status=1
/usr/bin/python3 -m mypy || status=1
exit "$status"
