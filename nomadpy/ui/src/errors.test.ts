import assert from "node:assert/strict";
import { test } from "node:test";
import { explain } from "./errors.ts";

test("a type error names the field and what it must be", () => {
  const error = new Error("json: cannot unmarshal string into Go struct field ACLAuthMethod.Config.BoundAudiences of type []string");
  assert.equal(explain(error), "Config.BoundAudiences must be a list.");
});

test("a list of validation errors loses its count and its bullets", () => {
  assert.equal(explain(new Error("role 0 invalid: 2 errors occurred:\n\t* invalid name\n\t* no policy\n\n")), "Invalid name\nno policy");
});
