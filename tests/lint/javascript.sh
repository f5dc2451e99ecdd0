#!/bin/sh
# Checks the JavaScript of the web UI, manual and tests with prettier and eslint. With --fix, it first
# formats the files. It needs Node.js 26 and npm. The first run downloads the pinned tools to
# build/lint.
#
# To update a tool, edit package.json and run this command in tests/lint:
#     npm install --package-lock-only --omit-lockfile-registry-resolved
set -eu
cd "$(dirname "$0")/../.."

case "$*" in
"") prettier_mode=--check eslint_mode=--no-fix ;;
--fix) prettier_mode=--write eslint_mode=--fix ;;
*)
    echo "usage: $0 [--fix]" >&2
    exit 2
    ;;
esac

tools=build/lint
mkdir -p "$tools"
cp tests/lint/package.json tests/lint/package-lock.json tests/lint/eslint.config.js "$tools"

# The stamp is written last, so that the next run repeats an interrupted installation.
stamp=$tools/node_modules/.installed
wanted=$(cat tests/lint/package.json tests/lint/package-lock.json | cksum)
if [ "$(cat "$stamp" 2>/dev/null)" != "$wanted" ]; then
    (cd "$tools" && npm ci --ignore-scripts --no-audit --no-fund)
    echo "$wanted" >"$stamp"
fi

set -- server/api/ui/*.js server/package/manual/*.js tests/e2e/api/clients/*.js \
    tests/e2e/guides/*.js tests/e2e/guides/drivers/*.js tests/lint/*.js
status=0
"$tools/node_modules/.bin/prettier" --config tests/lint/prettier.json "$prettier_mode" \
    "$@" server/api/ui/*.css server/api/ui/*.html || status=1
"$tools/node_modules/.bin/eslint" --config "$tools/eslint.config.js" "$eslint_mode" \
    --max-warnings 0 "$@" || status=1
exit "$status"
