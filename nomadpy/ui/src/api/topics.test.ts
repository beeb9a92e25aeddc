import assert from "node:assert/strict";
import { test } from "node:test";
import { type ClusterEvent, matches, pauseMs, startIndex, union } from "./topics.ts";

const event = (more: Partial<ClusterEvent>): ClusterEvent => ({
  Topic: "Allocation",
  Type: "PlanResult",
  Key: "a1",
  Namespace: "default",
  FilterKeys: ["web", "d1"],
  Index: 7,
  Payload: null,
  ...more,
});

test("an event is found by its key and by what it belongs to", () => {
  assert.deepEqual(
    ["Allocation", "Allocation:a1", "Allocation:web", "Allocation:db", "Job:web", "Alloc"].map((topic) => matches(event({}), topic)),
    [true, true, true, false, false, false],
  );
  assert.equal(matches(event({ FilterKeys: null }), "Allocation:web"), false);
});

test("one topic covers its own keys", () => {
  assert.deepEqual(union(["Job:web", "Job", "Node:n1", "Job:web", "Node:n1"]), ["Job", "Node:n1"]);
});

test("the stream begins before what was read last, but not at the beginning of the log", () => {
  assert.equal(startIndex([5000, 4990], 0), 4991);
  assert.equal(startIndex([5000, 12], 0), 4901);
  assert.equal(startIndex([], 0), 1);
  assert.equal(startIndex([5000, 12], 6000), 6001);
});

test("a change after quiet shows immediately, and a slow list is read less often", () => {
  assert.deepEqual([pauseMs(20, 5000), pauseMs(20, 100), pauseMs(500, 0), pauseMs(60_000, 0)], [50, 900, 4500, 30_000]);
});
