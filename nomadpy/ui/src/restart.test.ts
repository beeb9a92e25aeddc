import assert from "node:assert/strict";
import { test } from "node:test";
import { afterRestart } from "./restart.ts";

test("an allocation is back when each task that ran has restarted", () => {
  const task = (State: string, StartedAt: string, Failed = false) => ({ State, StartedAt, Failed });
  const before = { web: task("running", "1"), init: task("dead", "0") };
  const now = (web: ReturnType<typeof task>, ClientStatus = "running", DesiredStatus = "run") =>
    afterRestart(before, { ClientStatus, DesiredStatus, TaskStates: { ...before, web } });
  assert.equal(now(task("running", "1")), "waits");
  assert.equal(now(task("pending", "2")), "waits");
  assert.equal(now(task("running", "2")), "runs");
  assert.equal(now(task("dead", "2")), "runs");
  assert.equal(now(task("dead", "2", true), "failed"), "failed");
  assert.equal(now(task("running", "1"), "running", "stop"), "gone");
});
