import assert from "node:assert/strict";
import { test } from "node:test";
import { effects, fileOf, jobOfJson, offsetOf, placeOf, type Plan } from "./job-plan.ts";

test("a plan tells what happens to the allocations of each group", () => {
  const updates = { web: { Place: 2, Ignore: 1, Stop: 0 }, db: { Stop: 0 } };
  const plan = { Annotations: { DesiredTGUpdates: updates } } as unknown as Plan;
  assert.deepEqual(effects(plan), [["web", "2 to place, 1 unchanged"], ["db", "no changes"]]);
  assert.deepEqual(effects({ Annotations: null } as Plan), []);
});

test("a job of JSON may stand in an object, as the API's examples have it", () => {
  assert.deepEqual(jobOfJson('{"Job": {"ID": "a"}}'), jobOfJson('{"ID": "a"}'));
});

test("a job without a file shows what its user may change", () => {
  assert.equal(fileOf({ ID: "web", Version: 3, SubmitTime: 1, Meta: null }), '{\n  "ID": "web",\n  "Meta": null\n}');
});

test("the place of an error is found in the text", () => {
  const place = placeOf("Failed to parse job: input.hcl:2,3: no such block");
  assert.deepEqual(place, { line: 2, column: 3 });
  assert.equal(offsetOf("ab\ncdef\n", place!), 5);
  assert.equal(offsetOf("ab", { line: 9, column: 1 }), 2);
  assert.equal(placeOf("Permission denied"), undefined);
});
