// A leader election candidate that uses the npm package `consul`. It repeatedly acquires the lock,
// holds it briefly and releases it, until stdin is closed. Each time, it prints when it began and
// stopped holding the lock, in nanoseconds of the monotonic clock.
// Usage: elect.js KEY PORT ADDRESS...
const Consul = require("consul");

const key = process.argv[2];
const port = Number(process.argv[3]);
const addresses = process.argv.slice(4);
const HOLD_MS = 100;
let over = false;
let attempt = 0;

process.stdin.on("end", () => {
  over = true;
});
process.stdin.resume();

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

function next() {
  attempt += 1;
  return new Consul({
    host: addresses[attempt % addresses.length],
    port,
    defaults: { timeout: 5000 },
  });
}

async function hold(client, session) {
  if (!(await client.kv.set({ key, value: session, acquire: session }))) {
    return false;
  }
  const began = process.hrtime.bigint();
  await sleep(HOLD_MS);
  const ended = process.hrtime.bigint(); // Take the time before requesting the release.
  await client.kv.set({ key, value: "", release: session });
  console.log(began + " " + ended);
  return true;
}

// Destroys a session whose state is unknown after an error, trying each server in turn.
async function forget(session) {
  for (let i = 0; i < 100 && session !== null; i += 1) {
    try {
      await next().session.destroy(session);
      return;
    } catch {
      await sleep(100);
    }
  }
}

async function main() {
  let client = next();
  let session = null;

  while (!over) {
    try {
      if (session === null) {
        session = (
          await client.session.create({ name: "elect", checks: [], ttl: "30s", lockdelay: "0s" })
        ).ID;
      }
      await client.session.renew(session);
      if (!(await hold(client, session))) {
        await sleep(20);
      }
    } catch {
      await forget(session);
      session = null;
      client = next();
      await sleep(50);
    }
  }
  await forget(session);
}

main();
