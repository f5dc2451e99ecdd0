#!/bin/sh
# Builds the release files: statically linked programs for amd64 and arm64, each as .tar.gz, .deb
# and .rpm, the manual, the sources, and checksums. Needs root, debootstrap and a Debian mirror.
#   sh server/package/release.sh DIRECTORY
# The build runs in a minimal Debian system in build/static, and leaves this machine's packages and
# apt configuration alone. The result depends only on the sources and on the versions of Debian's
# packages, which BUILDINFO lists. CMAKE_C_COMPILER_LAUNCHER, such as ccache, must be the name of
# both a program and its Debian package. docs/internals/releasing.md has the details.
set -eu
umask 022

codename=trixie
libraries="libc6-dev libuv1-dev liblmdb-dev libjansson-dev libmsgpack-c-dev zlib1g-dev libc-ares-dev
libssl-dev libzstd-dev libnghttp2-dev libllhttp-dev"
manual_tools="mkdocs mkdocs-material python3-markdown-it python3-pygments"

fail() {
    echo "release.sh: $*" >&2
    exit 1
}

# mirror LABEL DEFAULT: prints the address at which this machine reaches one of Debian's archives.
mirror() {
    apt-get indextargets --format '$(REPO_URI)' 'Origin: Debian' "Label: $1" | grep -m 1 ^http ||
        echo "$2"
}

# build_in_root DIRECTORY: the part that runs on this machine.
build_in_root() {
    [ "$(id -u)" -eq 0 ] || fail "the build needs root"
    command -v debootstrap >/dev/null || fail "debootstrap is missing: apt-get install debootstrap"
    [ ! -e "$1" ] || [ -z "$(ls -A "$1")" ] || fail "$1 is not empty"
    sh tests/tools/root.sh create build/static $codename
    for type in deb deb-src; do
        echo "$type $(mirror Debian http://deb.debian.org/debian) $codename main"
        echo "$type $(mirror Debian-Security http://deb.debian.org/debian-security) $codename-security main"
    done >build/static/etc/apt/sources.list
    sh tests/tools/root.sh run build/static \
        env CMAKE_C_COMPILER_LAUNCHER="${CMAKE_C_COMPILER_LAUNCHER:-}" \
        sh server/package/release.sh --in-root
    mkdir -p "$1"
    cp build/static/var/tmp/build/files/* "$1"
}

# The remaining functions run in the minimal system.

apt_get() {
    DEBIAN_FRONTEND=noninteractive apt-get -q -y --no-install-recommends "$@"
}

# pack ARGUMENT...: writes a tar archive without the times, owners and modes of this machine.
pack() {
    tar -c --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner \
        --mode=u+w,go-w,a+rX "$@"
}

linked_files() {
    sed -n 's|^LOAD /usr/|/usr/|p' "$build/link.map" | xargs realpath | sort -u
}

linked_packages() {
    dpkg -S $(linked_files) | sed 's/: .*//' | sort -u
}

global_symbols() {
    "$triplet-nm" --extern-only --defined-only --just-symbols "$@" 2>/dev/null | sort -u
}

# A static archive exposes the library's internal functions. If the program has one of the same
# name, the linker may use it for the library's calls too, without any warning.
check_symbols() {
    global_symbols "$build"/*.a >"$build/symbols"
    clashes=$(global_symbols $(linked_files) | comm -12 - "$build/symbols")
    [ -z "$clashes" ] || fail "rename these symbols, because a library also defines them: $clashes"
}

# Prints the copyright file of each linked package, and the licenses to which these files refer.
notices() {
    echo "This program is linked statically. $name-sources.tar, which is"
    echo "published with it, contains its sources and those of the GNU C Library, from which it can be"
    echo "linked again with a modified library."
    files=
    for package in $(linked_packages); do
        dpkg-query -W -f '\n===== ${Package}, from ${source:Package} ${source:Version} =====\n\n' "$package"
        files="$files /usr/share/doc/${package%:*}/copyright"
        cat "${files##* }"
    done
    for license in /usr/share/common-licenses/*; do
        if grep -qw "$license" $files; then
            printf '\n===== %s =====\n\n' "$license"
            cat "$license"
        fi
    done
}

# compile ARCHITECTURE CPU: takes Debian's and the kernel's name for the same architecture.
compile() {
    triplet=$2-linux-gnu
    emulator=
    [ "$1" = "$(dpkg --print-architecture)" ] || emulator=qemu-$2
    # Some of these packages replace those of the other architecture.
    apt_get install "gcc-$(echo "$triplet" | tr _ -)" $(printf "%s:$1 " $libraries)
    PKG_CONFIG_LIBDIR=/usr/lib/$triplet/pkgconfig cmake -S . -B "$build" -G Ninja \
        -DCMAKE_SYSTEM_NAME=Linux -DCMAKE_SYSTEM_PROCESSOR="$2" -DCMAKE_C_COMPILER="$triplet-gcc" \
        -DCMAKE_CROSSCOMPILING_EMULATOR="$emulator" -DCPACK_DEBIAN_PACKAGE_ARCHITECTURE="$1" \
        -DCMAKE_INSTALL_PREFIX=/usr -DPROCONSUL_TESTS=OFF -DPROCONSUL_STATIC=ON \
        -DPROCONSUL_NOTICES="$build/notices"
    cmake --build "$build" --target proconsul --parallel "$(nproc)"
    check_symbols
    notices >"$build/notices"
    {
        echo "# $1"
        dpkg-query -W -f '${binary:Package} ${Version}\n' $(linked_packages) \
            "gcc-[0-9]*-$(echo "$triplet" | tr _ -)" "binutils-$(echo "$triplet" | tr _ -)" cmake rpm |
            awk 'NF == 2'
    } >>"$out/BUILDINFO"
}

# package ARCHITECTURE CPU
package() {
    cpack --config "$build/CPackConfig.cmake" -B "$build/packages"
    for component in program debian consul; do
        DESTDIR=$build/files cmake --install "$build" --strip --component $component
    done
    find "$build/files" -exec touch -h -d "@$SOURCE_DATE_EPOCH" {} +
    rpmbuild -bb --target "$2-linux" -D "_topdir $build/rpm" -D "proconsul_version $version" \
        -D "proconsul_files $build/files" server/package/proconsul.spec
    cp "$build"/packages/*.deb "$build"/rpm/RPMS/*/*.rpm "$out"
    pack --transform "s|.*/|$name/|" -C "$build/files/usr" bin/proconsul share/doc/proconsul/copyright \
        lib/systemd/system/proconsul.service lib/systemd/system/proconsul.socket \
        lib/systemd/system/proconsul-fence@.service |
        gzip -9n >"$out/$name-linux-$1.tar.gz"
}

# The packages of both architectures have the same manual, so take it from the last one.
pack_manual() {
    pack --transform "s|^html|$name-manual|" -C "$build/files/usr/share/doc/proconsul" html |
        gzip -9n >"$out/$name-manual.tar.gz"
    echo "# manual" >>"$out/BUILDINFO"
    dpkg-query -W -f '${Package} ${Version}\n' $manual_tools >>"$out/BUILDINFO"
}

# The LGPL requires that the users of a statically linked program can change the library and link
# the program again.
pack_sources() {
    mkdir build/sources
    pack -z --exclude=__pycache__ --exclude=.pytest_cache --transform "s|^|$name/|S" \
        CMakeLists.txt README.md dns docs kv raft server session tests >"build/sources/$name.tar.gz"
    (cd build/sources && apt_get source --download-only "glibc=$(dpkg-query -W -f '${source:Version}' libc-bin)")
    pack --transform "s|^[.]|$name-sources|" -C build/sources . >"$out/$name-sources.tar"
}

build_files() {
    dpkg --add-architecture amd64
    dpkg --add-architecture arm64
    apt_get update --error-on=any
    # The programs keep the libraries with which they were linked, so get all security updates first.
    apt_get dist-upgrade
    apt_get install cmake ninja-build make pkgconf dpkg-dev file rpm qemu-user $manual_tools \
        $CMAKE_C_COMPILER_LAUNCHER

    version=$(dpkg-parsechangelog -l server/package/changelog -S Version)
    SOURCE_DATE_EPOCH=$(dpkg-parsechangelog -l server/package/changelog -S Timestamp)
    export SOURCE_DATE_EPOCH
    name=proconsul-$version
    out=$PWD/build/files
    rm -rf build/*
    mkdir "$out"
    for target in "amd64 x86_64" "arm64 aarch64"; do
        build=$PWD/build/${target% *}
        compile $target
        package $target
    done
    pack_manual
    pack_sources
    (cd "$out" && sha256sum -- * >../SHA256SUMS && mv ../SHA256SUMS .)
    apt_get clean
}

case $#:${1:-} in
1:--in-root) build_files ;;
1:[!-]*)
    directory=$(realpath -m "$1")
    cd "$(dirname "$0")/../.."
    build_in_root "$directory"
    ;;
*) fail "usage: release.sh DIRECTORY" ;;
esac
