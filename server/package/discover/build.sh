#!/bin/sh
# Builds the statically linked proconsul-discover, and installs it with its licenses in ROOT/usr:
#   sh server/package/discover/build.sh ROOT
# It needs the version of Go that go.mod names, and a Go module proxy. GOARCH selects the CPU.
set -eu
umask 022

fail() {
    echo "build.sh: $*" >&2
    exit 1
}

# print_terms TITLE DIRECTORY: prints all license and notice files of a module.
print_terms() {
    files=$(find "$2/" -type f ! -name '*.go' ! -path '*/testdata/*' ! -path '*/src/cmd/*' \
        \( -iname 'licen[cs]e*' -o -iname 'copying*' -o -iname 'notice*' \) | LC_ALL=C sort)
    [ -n "$files" ] || fail "$1 has no license file in $2"
    echo "$files" | while read -r file; do
        printf '\n===== %s: %s =====\n\n' "$1" "${file#"$2/"}"
        cat "$file"
    done
}

print_copyright() {
    head -n 1 ../copyright
    echo
    echo "This program contains the following Go modules, unchanged. The command"
    echo "\`go mod download MODULE@VERSION\` fetches the source code of each."
    print_terms "$(go env GOVERSION)" "$(go env GOROOT)"
    modules=$(go list -deps \
        -f '{{with .Module}}{{if not .Main}}{{.Path}}@{{.Version}} {{.Dir}}{{end}}{{end}}' .)
    echo "$modules" | LC_ALL=C sort -u | while read -r module directory; do
        print_terms "$module" "$directory"
    done
}

[ $# -eq 1 ] || fail "usage: build.sh ROOT"
command -v go >/dev/null || fail "Go is missing; install it from https://go.dev/dl/"
usr=$(realpath -m "$1/usr")
cd "$(dirname "$0")"
mkdir -p "$usr/bin" "$usr/share/doc/proconsul-discover"

export CGO_ENABLED=0
# The program mostly waits for the network, so inlining would only make it larger.
go build -trimpath -buildvcs=false -gcflags='all=-l -dwarf=false' -ldflags='-s -w' \
    -o "$usr/bin/proconsul-discover" .
print_copyright >"$usr/share/doc/proconsul-discover/copyright"
