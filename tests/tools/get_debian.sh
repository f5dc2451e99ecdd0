#!/bin/sh
# Unpacks packages of any Debian release into a new directory, which all users can read:
#   sh tests/tools/get_debian.sh DIRECTORY SUITE PACKAGE...
# The script does nothing if DIRECTORY exists. It adds no dependencies, installs nothing, and leaves
# the machine's apt state alone. apt verifies Debian's signature.
set -eu

if [ $# -lt 3 ]; then
    echo "usage: get_debian.sh DIRECTORY SUITE PACKAGE..." >&2
    exit 2
fi
directory=$(realpath -m "$1")
suite=$2
shift 2
packages=$*
[ ! -d "$directory" ] || exit 0

# download MIRROR: fetches the packages into the current directory.
download() {
    mkdir -p lists/partial cache/archives/partial
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $1 $suite main" >sources.list
    set -- -qq -o Dir::Etc::sourcelist="$PWD/sources.list" -o Dir::Etc::sourceparts=- \
        -o Dir::State::lists="$PWD/lists" -o Dir::Cache="$PWD/cache" -o Dir::State::status=/dev/null \
        -o APT::Sandbox::User="$(id -un)"
    apt-get "$@" update >&2 && apt-get "$@" download $packages >&2
}

umask 022
# The directory appears only when it is complete.
rm -rf "$directory.new"
mkdir -p "$directory.new"
cd "$directory.new"
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Origin: Debian' 'Label: Debian' |
    grep -m 1 ^http || true)
# The mirrors drop a release some time after its support has ended.
download "${mirror:-http://deb.debian.org/debian}" || download http://archive.debian.org/debian
for file in *.deb; do
    dpkg-deb -x "$file" root
done
# The users who run these modules cannot write to the directory, and would compile them at each start.
[ ! -d root/usr/lib/python3 ] || /usr/bin/python3 -m compileall -q root/usr/lib/python3 >&2
mv -T root "$directory"
rm -rf "$directory.new"
