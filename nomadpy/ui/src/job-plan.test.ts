import assert from "node:assert/strict";
import { test } from "node:test";
import { effects, errorsIn, fileOf, jobOfJson, type Plan } from "./job-plan.ts";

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

test("each parse error is located in the text", () => {
  const failure = "Failed to parse job: input.hcl:2,3-5: No such block\ninput.hcl:1,1-9,2: Unclosed\n<nil>: Unset variable";
  assert.deepEqual(errorsIn("ab\ncdef\n", failure), [
    { from: 5, to: 7, message: "No such block" },
    { from: 0, to: 8, message: "Unclosed" },
    { from: 0, to: 0, message: "Unset variable" },
  ]);
});
