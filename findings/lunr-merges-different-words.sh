#!/bin/sh
# Lunr 2.3.9, the search library of MkDocs: words with digits can corrupt an index's list of words.
# Lunr merges the nodes of that list by a key that joins letters and numeric IDs without a separator.
# Whether two keys collide depends on the size of the other text, so an unrelated edit can make a
# word disappear, and make a search for its beginning raise an error.
#
# Observed:
#   with 366 other words: server1backup: 0 result, server*: TypeError
set -eu

directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
npm install --silent --no-audit --no-fund --prefix . lunr@2.3.9

node - <<'JAVASCRIPT'
const lunr = require("lunr");

// Each run of a program numbers the nodes from 1.
function indexWith(count) {
  lunr.TokenSet._nextId = 1;
  const others = Array.from({ length: count }, (_, number) => "host" + (1000 + number));
  return lunr(function () {
    this.field("text");
    this.add({ id: "page", text: ["db1", "db2", ...others, "server1backup"] });
  });
}

function search(index, query) {
  try {
    return index.search(query).length + " result";
  } catch (error) {
    return error.name;
  }
}

console.log("Lunr", lunr.version);
const failing = [];
for (let count = 0; count < 1000; count++) {
  const index = indexWith(count);
  const results = ["server1backup", "server*"].map((query) => search(index, query));
  if (results.some((result) => result !== "1 result")) {
    console.log(`with ${count} other words: server1backup: ${results[0]}, server*: ${results[1]}`);
    failing.push(results.join());
  }
}
process.exit(failing.join() === "0 result,TypeError" ? 0 : 1);
JAVASCRIPT
