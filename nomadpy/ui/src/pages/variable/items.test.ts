import assert from "node:assert/strict";
import { test } from "node:test";
import { rowsOf, toSave, withBlankRow } from "./items.ts";

test("items are saved as they were, without blank rows", () => {
  const items = { b: "2", a: "" };
  assert.deepEqual(toSave(withBlankRow(withBlankRow(rowsOf(items)))), items);
});

test("invalid items are rejected with the reason", () => {
  assert.throws(() => toSave({}), /at least one/);
  assert.throws(() => toSave({ first: { key: "", value: "x" } }), /needs a key/);
  assert.throws(() => toSave({ first: { key: "a", value: "x" }, second: { key: "a", value: "y" } }), /"a" is used twice/);
});
