// Writes through the npm package that the first argument names: pg or postgres. The second argument
// has options, as in "a: 1, b: 2". ../test_drivers.py describes the environment.
const { setTimeout: sleep } = require("node:timers/promises");

const [name, settings] = process.argv.slice(2);
const options = { host: process.env.PRIMARY, user: "postgres" };
for (const setting of settings.split(", ")) {
  const [key, value] = setting.split(": ");
  options[key] = Number(value);
}

function nodePostgres() {
  const pool = new (require("pg").Pool)(options);
  pool.on("error", (error) => console.log(error.message));
  return (statement) => pool.query(statement);
}

async function postgresJs() {
  const { default: postgres } = await import("postgres");
  const sql = postgres(options);
  return (statement) => sql.unsafe(statement);
}

async function main() {
  const execute = await { pg: nodePostgres, postgres: postgresJs }[name]();
  for (;;) {
    try {
      await execute(process.env.STATEMENT);
    } catch (error) {
      console.log(error.message);
    }
    await sleep(200);
  }
}

main();
