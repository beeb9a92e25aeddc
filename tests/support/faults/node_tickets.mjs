// A ticket service on pg, ioredis and fetch. It is correct, unless $BUGS is "crash".
import http from "node:http";
import { setTimeout as sleep } from "node:timers/promises";
import Redis from "ioredis";
import pg from "pg";

const role = process.argv[2];
const payments = new Set();
let pool;
let redis;

async function pay(id) {
  const url = `http://bank:8000/payments?${id}`;
  const response = await fetch(url, { method: "POST", signal: AbortSignal.timeout(1000) });
  await response.text();
  if (response.status === 503 && process.env.BUGS === "crash") {
    Promise.reject(new Error("nothing handles this"));
  }
  if (!response.ok) throw new Error(`the bank returned ${response.status}`);
}

async function fare() {
  const cached = await redis.get("fare").catch(() => null);
  if (cached) return cached;
  const { rows } = await pool.query("SELECT amount FROM fares");
  await redis.set("fare", rows[0].amount, "EX", 3).catch(() => null);
  return rows[0].amount;
}

async function tickets() {
  return (await pool.query("SELECT id, amount FROM tickets")).rows;
}

const routes = {
  "POST /payments": (id) => payments.add(id).size,
  "GET /payments": () => JSON.stringify([...payments]),
  "GET /tickets": async () => (await tickets()).map((ticket) => ticket.id).join("\n"),
  "POST /tickets": async (id) => {
    const amount = await fare();
    await pay(id).catch(() => pay(id));
    await pool.query("INSERT INTO tickets VALUES ($1, $2) ON CONFLICT DO NOTHING", [id, amount]);
    return "booked";
  },
  "GET /audit": async (id) => {
    const ticket = (await tickets()).find((row) => row.id === id);
    const paid = await (await fetch("http://bank:8000/payments")).json();
    if (ticket && !(paid.includes(id) && ticket.amount === 40)) {
      throw new Error(`ticket ${id} was not paid for`);
    }
    return "ok";
  },
};

if (role === "web") {
  pool = new pg.Pool({ host: "db", user: "postgres", query_timeout: 1500 });
  pool.on("error", () => null);
  redis = new Redis({ host: "redis", commandTimeout: 500 });
  redis.on("error", () => null);
  const schema = `CREATE TABLE IF NOT EXISTS tickets (id text PRIMARY KEY, amount int);
    CREATE TABLE IF NOT EXISTS fares AS SELECT 40 AS amount`;
  while (!(await pool.query(schema).catch(() => null))) await sleep(200);
}

http
  .createServer(async (request, response) => {
    const [path, id] = request.url.split("?");
    try {
      response.end(String(await (routes[`${request.method} ${path}`] ?? String)(id)));
    } catch (error) {
      response.writeHead(503).end(error.message);
    }
  })
  .listen(8000);
