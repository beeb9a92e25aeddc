import assert from "node:assert/strict";
import { test } from "node:test";
import { headlineOf } from "./health.ts";

test("a headline never counts more instances than its total", () => {
  const headline = (State: string, Running: number, Desired: number) => headlineOf({ State, Running, Desired });
  assert.equal(headline("stopped", 1, 0), "Stopping: 1 still running");
  assert.equal(headline("stopped", 0, 0), "Stopped");
  assert.equal(headline("deploying", 4, 3), "Deploying: 4 running, 3 desired");
  assert.equal(headline("degraded", 2, 3), "Degraded: 2 of 3 running");
});
