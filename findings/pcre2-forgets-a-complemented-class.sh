#!/bin/sh
# In UTF mode, PCRE2 10.42 loses the characters above U+00FF of a complemented POSIX class, if
# another POSIX class follows it and the brackets also hold a character above U+00FF.
# pcre2pattern(3) says that such a character matches a complemented class, and the order within
# brackets should not matter.
#
# Observed: [[:alpha:][:^digit:]\x{100}] matched U+20AC, and [[:^digit:][:alpha:]\x{100}] did not.
set -eu

directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
trap 'exit 1' INT TERM

# Download the packages and unpack them without installing them.
version=10.42-1+deb12u2
(cd "$directory" && apt-get download -qq "pcre2-utils=$version" "libpcre2-8-0=$version" \
    "libpcre2-16-0=$version" "libpcre2-32-0=$version" "libpcre2-posix3=$version") \
    >"$directory/apt.log" 2>&1 || { cat "$directory/apt.log"; exit 1; }
for package in "$directory"/*.deb; do dpkg-deb -x "$package" "$directory"; done
LD_LIBRARY_PATH=$(echo "$directory"/usr/lib/*-linux-gnu*)
export LD_LIBRARY_PATH

# try PATTERN: matches the euro sign, and prints the result.
try() {
    printf '/%s/utf\n\\x{20ac}\n' "$1" | "$directory/usr/bin/pcre2test" | tee "$directory/output"
}

try '[[:alpha:][:^digit:]\x{100}]'
grep -qxF ' 0: \x{20ac}' "$directory/output"
try '[[:^digit:][:alpha:]\x{100}]'
grep -qx 'No match' "$directory/output"
