import assert from "node:assert/strict";
import { test } from "node:test";
import type { JobStub } from "./api/types.ts";
import { applicationHealth } from "./application-health.ts";

const job = (ID: string, State: string, Running = 1, Desired = 1, Reason = "") =>
  ({ ID, Namespace: "shop", Type: "service", Health: { State, Running, Desired, Reason } }) as JobStub;
const WEB = job("web", "healthy", 2, 2);

test("the counts include the services and instances that are missing", () => {
  const health = applicationHealth([WEB, job("db", "blocked", 0, 1, 'node "h2" was lost')], []);
  assert.deepEqual([health.state, health.counts], ["blocked", "1 of 2 services healthy, 2 of 3 instances running"]);
  assert.deepEqual(health.problems.map((problem) => problem.reason), ['node "h2" was lost']);
});

test("an application is not healthy while its database is down or unknown", () => {
  const stateWith = (state: string, user = "shop/web") => applicationHealth([WEB], [{ job: job("pg", state), users: [user] }]).state;
  assert.deepEqual(["failing", "stopped", "degraded", "healthy"].map((state) => stateWith(state)), ["degraded", "degraded", "healthy", "healthy"]);
  assert.equal(stateWith("failing", "other/web"), "healthy");
  assert.equal(applicationHealth([WEB], undefined).state, "unknown");
});

test("a stopped service is a problem, unless it is scaled to zero or all are stopped", () => {
  const stopped = job("worker", "stopped", 0, 0);
  assert.equal(applicationHealth([WEB, stopped], []).state, "degraded");
  assert.equal(applicationHealth([WEB, job("worker", "stopped", 0, 0, "scaled to zero")], []).state, "healthy");
  assert.deepEqual(applicationHealth([stopped], []), { state: "stopped", counts: "", problems: [] });
});
