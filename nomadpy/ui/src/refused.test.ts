import assert from "node:assert/strict";
import { test } from "node:test";
import { whyRefused } from "./refused.ts";

test("a refusal names the capability that is missing", () => {
  assert.equal(whyRefused('lacks node { policy = "read" }', "Permission denied"), 'This requires node { policy = "read" }');
  assert.equal(whyRefused("token expired", "Permission denied"), "Your token has expired");
  assert.equal(whyRefused("", "Permission denied"), "Permission denied");
});
