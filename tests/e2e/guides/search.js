// Runs the search worker of a built manual as a browser does. The argument is the manual's
// directory. Reads a JSON list of queries, and prints the location of each one's best result.
const fs = require("node:fs");
const path = require("node:path");
const vm = require("node:vm");

const SETUP = 0;
const QUERY = 2;

const read = (...names) => fs.readFileSync(path.join(process.argv[2], ...names), "utf8");
const listeners = [];
let respond;

function send(type, data) {
  const event = { data: { type, data } };
  return new Promise((resolve) => {
    respond = resolve;
    listeners.forEach((listener) => listener(event));
  });
}

async function main() {
  const workers = "assets/javascripts/workers";
  const [worker] = fs.readdirSync(path.join(process.argv[2], workers));
  globalThis.self = globalThis;
  globalThis.addEventListener = (_type, listener) => listeners.push(listener);
  globalThis.postMessage = (message) => respond(message);
  vm.runInThisContext(read(workers, worker));

  // Version 8 of the theme takes the pipeline from the page, and version 9 from the index.
  const pipeline = read("index.html")
    .match(/"search.config.pipeline": "(.*?)"/)?.[1]
    .split(", ");
  await send(SETUP, { ...JSON.parse(read("search/search_index.json")), options: { pipeline } });
  const locations = [];
  for (const query of JSON.parse(fs.readFileSync(0, "utf8"))) {
    const { data } = await send(QUERY, query);
    locations.push(data.items[0]?.[0].location ?? "");
  }
  console.log(JSON.stringify(locations));
}

main();
