// A framework that has an executor square numbers: node framework.mjs NAME NUMBER...
// It launches executor.sh once, and gives it a task for each number. Needs Node.js 18.
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { Readable } from "node:stream";
import { setTimeout as sleep } from "node:timers/promises";

const [name, ...numbers] = process.argv.slice(2);
const address = process.env.NOMAD_ADDR ?? "http://127.0.0.1:4646";
const headers = { "X-Nomad-Token": process.env.NOMAD_TOKEN ?? "" };
const script = readFileSync(new URL("executor.sh", import.meta.url), "utf8");
const executor = { Driver: "raw_exec", KillSignal: "SIGTERM", Config: { command: "/bin/sh", args: ["-c", script] } };

async function send(method, path, body) {
  const reply = await fetch(`${address}/v1/${path}`, { method, headers, body: JSON.stringify(body) });
  if (!reply.ok) throw new Error(await reply.text());
  return reply;
}

async function call(what, body = {}) {
  const reply = await send("POST", `framework/${name}/${what}`, body);
  return JSON.parse((await reply.text()) || "null");
}

async function handle({ Type, Offer, Status, Data, Message }) {
  if (Type === "MESSAGE") console.log(`the executor says: ${Data}`);
  if (Type === "ERROR") {
    console.error(Message);
    process.exit(1);
  }
  // A finished task is not acknowledged, so the cluster keeps its result across a restart of this process.
  if (Status && Status.State !== "finished") await call("acknowledge", { Updates: [Status] });
  const [runner, ...tasks] = await call("reconcile", { TaskIDs: ["executor", ...numbers] });
  const missing = tasks.filter((task) => task.State === "unknown").slice(0, 100);
  if (tasks.every((task) => task.State === "finished")) {
    // Reconciliation can be ahead of the stream. Exit only on a result's event, so that earlier messages are printed.
    if (tasks.length && Status?.State !== "finished") return;
    for (const task of tasks) console.log(`${task.TaskID} squared is ${task.Message}`);
    await send("DELETE", `framework/${name}`);
    process.exit(0);
  } else if (runner.State === "unknown" && Offer) {
    await call("accept", { OfferIDs: [Offer.ID], Tasks: [{ ID: "executor", Executor: true, Task: executor }] });
  } else if (runner.State === "unknown") {
    await call("revive");
  } else if (Offer) {
    await call("suppress");
  } else if (missing.length) {
    await call("launch", { ExecutorID: "executor", Tasks: missing.map(({ TaskID }) => ({ ID: TaskID, Data: TaskID })) });
  }
}

await send("POST", "frameworks", { ID: name, TaskSize: { CPU: 100, MemoryMB: 64 } });
for (; ; await sleep(1000)) {
  try {
    const stream = await send("GET", `framework/${name}/stream`);
    for await (const line of createInterface({ input: Readable.fromWeb(stream.body) })) {
      if (line.startsWith("data: ")) await handle(JSON.parse(line.slice(6))).catch((error) => console.error(error.message));
    }
  } catch (error) {
    console.error(`subscribing again: ${error.message}`);
  }
}
