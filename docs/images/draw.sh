#!/bin/sh
# Draws each diagram in this directory from its source. Needs the package graphviz.
# The last line of a picture has its source's checksum, which tests/lint/check_docs.py compares.
set -eu

cd "$(dirname "$0")"
for source in *.dot; do
    picture=${source%.dot}.svg
    dot -Tsvg -o "$picture" "$source"
    echo "<!-- $(sha256sum "$source") -->" >>"$picture"
done
