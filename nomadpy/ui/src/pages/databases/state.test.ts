import assert from "node:assert/strict";
import { test } from "node:test";
import { databaseState } from "./state.ts";

const report = (state: string | undefined) => (state ? { state, reason: `${state} reason` } : undefined);

test("a database is healthy only while both sources say so", () => {
  const states = ["healthy", "degraded", "failing", undefined];
  const healthy = states.flatMap((polled) => states.filter((reported) => databaseState(report(polled), report(reported)).state === "healthy").map((reported) => [polled, reported]));
  assert.deepEqual(healthy, [["healthy", "healthy"]]);
});

test("an outage that the poll has not seen yet comes with its reason, and outdates the members", () => {
  assert.deepEqual(databaseState(report("healthy"), report("failing")), { state: "failing", reason: "failing reason", isOutdated: true });
});
