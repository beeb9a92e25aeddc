import assert from "node:assert/strict";
import { test } from "node:test";
import { afterRestart, isServing } from "./restart.ts";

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

test("an allocation serves once its services are registered again and pass their checks", () => {
  assert.equal(isServing("a", [{ AllocID: "b", Tags: [] }], 1), false);
  assert.equal(isServing("a", [{ AllocID: "a", Status: "pending", Tags: [] }], 1), false);
  assert.equal(isServing("a", [{ AllocID: "a", Tags: [] }], 1), true);
  assert.equal(isServing("a", [{ AllocID: "a", Status: "failure", Tags: ["nomadpy.health=any"] }], 1), true);
});
