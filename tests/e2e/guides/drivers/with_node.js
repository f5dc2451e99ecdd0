// Writes through the npm package that the first argument names: pg or postgres. The other arguments
// have options, as in "a: 1, b: 2". ../test_drivers.py describes the environment and the output.
const { setTimeout: sleep } = require("node:timers/promises");

const [name, ...settings] = process.argv.slice(2);
const options = new Function("net", `return { ${settings.join()} };`)(require("node:net"));
options.max = Number(process.env.POOL_SIZE);

function nodePostgres() {
  const pool = new (require("pg").Pool)(options);
  pool.on("error", (error) => console.log(error.message));
  return (value) => pool.query("INSERT INTO writes VALUES ($1)", [value]);
}

async function postgresJs() {
  const { default: postgres } = await import("postgres");
  const sql = postgres(options);
  return (value) => sql`INSERT INTO writes VALUES (${value})`;
}

async function write(insert, writer) {
  for (let number = 0; ; number++) {
    const value = `${writer}-${number}`;
    try {
      await insert(value);
      console.log("confirmed", value);
    } catch (error) {
      console.log("failed", value, error.message);
    }
    await sleep(1000);
  }
}

async function main() {
  const createPool = { pg: nodePostgres, postgres: postgresJs }[name];
  const pools = await Promise.all(Array.from({ length: Number(process.env.POOLS) }, createPool));
  for (let writer = 0; writer < Number(process.env.WRITERS); writer++) {
    write(pools[writer % pools.length], writer);
  }
}

main();
