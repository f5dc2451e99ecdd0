#!/bin/sh
# `podman volume inspect db` of Podman 4.3.1 succeeds if only a volume db-agent exists.
# podman-compose 1.0.3 takes that for the volume db, and does not create that one with the project's
# label. `podman-compose down -v` then leaves it behind. This script needs root.
#
# Observed:
#   volume exists db:  no
#   volume inspect db: db-agent
set -eu

directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
trap 'exit 1' INT TERM
cd "$directory"

mkdir partial
apt-get install -qq --yes --download-only --reinstall --allow-downgrades --no-install-recommends \
    -o Debug::NoLocking=true -o Dir::Cache::archives="$directory" \
    'podman=4.3.1+*' conmon crun >apt.log 2>&1 || { cat apt.log; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done
LD_LIBRARY_PATH=$(echo "$directory"/lib/*-linux-gnu* "$directory"/usr/lib/*-linux-gnu* | tr ' ' :)
export LD_LIBRARY_PATH

podman() {
    usr/bin/podman --storage-driver vfs --root "$directory/store" --runroot "$directory/run" \
        --tmpdir "$directory/tmp" --network-config-dir "$directory/networks" \
        --conmon "$directory/usr/bin/conmon" --runtime "$directory/usr/bin/crun" \
        --cgroup-manager cgroupfs --events-backend none "$@"
}

podman volume create db-agent >/dev/null
exists=yes
podman volume exists db || exists=no
inspected=$(podman volume inspect --format '{{.Name}}' db)

podman --version
echo "volume exists db:  $exists"
echo "volume inspect db: $inspected"
[ "$exists, $inspected" = "no, db-agent" ]
