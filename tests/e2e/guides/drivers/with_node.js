// Writes through the npm package that the first argument names: pg or postgres. The other arguments
// have options, as in "a: 1, b: 2". ../test_drivers.py describes the environment and the output.
const { setTimeout: sleep } = require("node:timers/promises");

const [name, ...settings] = process.argv.slice(2);
const options = new Function("net", `return { ${settings.join()} };`)(require("node:net"));
options.max = Number(process.env.POOL_SIZE);

const INSERT = "INSERT INTO writes VALUES ($1)";

// query(text, values) runs a statement in the open transaction, and returns its rows.
async function work(query, value) {
  const [{ attempts }] = await query(process.env.COUNT_ATTEMPT, [value]);
  if (attempts === 1) {
    await query(INSERT, [value]);
    await query(INSERT, [value]);
  }
}

function nodePostgres() {
  const pool = new (require("pg").Pool)(options);
  pool.on("error", () => {});
  pool.on("connect", (client) => client.on("error", () => {}));

  async function transact(value) {
    const client = await pool.connect();
    try {
      await client.query("BEGIN");
      await work(async (text, values) => (await client.query(text, values)).rows, value);
      await client.query("COMMIT");
    } catch (error) {
      await client.query("ROLLBACK");
      throw error;
    } finally {
      client.release();
    }
  }

  return { insert: (value) => pool.query(INSERT, [value]), transact };
}

async function postgresJs() {
  const { default: postgres } = await import("postgres");
  const sql = postgres(options);

  // A tagged template is the usual form of a statement, and is prepared by default.
  function template(text) {
    const strings = text.split("$1");
    return Object.assign(strings, { raw: strings });
  }

  function transact(value) {
    return sql.begin((sql) => work((text, values) => sql(template(text), ...values), value));
  }

  return { insert: (value) => sql`INSERT INTO writes VALUES (${value})`, transact };
}

async function write(pool, writer) {
  const usesTransactions = writer >= Number(process.env.STATEMENT_WRITERS);
  for (let number = 0; ; await sleep(1000)) {
    const value = `${writer}-${number}`;
    try {
      if (usesTransactions) {
        await pool.transact(value);
      } else {
        await pool.insert(value);
      }
      console.log("confirmed", value);
    } catch (error) {
      console.log("failed", value, error.message);
      if (usesTransactions) {
        continue;
      }
    }
    number++;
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
