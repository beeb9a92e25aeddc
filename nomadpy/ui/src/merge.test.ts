import assert from "node:assert/strict";
import { test } from "node:test";
import { changes, merge } from "./merge.ts";

test("a merge keeps their changes to the fields that I did not touch", () => {
  const base = { description: "old", quota: "small", items: { a: "1", b: "2" } };
  const mine = { ...base, description: "mine", items: { a: "1", b: "2", c: "3" } };
  const theirs = { description: "theirs", quota: "", items: { a: "9" } };
  assert.deepEqual(merge<object>(base, mine, theirs), { description: "mine", quota: "", items: { a: "9", c: "3" } });
});

test("a merge does not restore a policy that they removed", () => {
  assert.deepEqual(merge(["read", "write"], ["read", "write", "logs"], ["read", "nodes"]), ["read", "nodes", "logs"]);
});

test("changes omit bookkeeping, and show only the changed lines of a text", () => {
  const lines = changes({ ModifyIndex: 1, Quota: "a", Rules: "x\ny" }, { ModifyIndex: 2, Quota: "b", Rules: "x\nz" });
  assert.deepEqual(lines.map((line) => line.sign + line.text), ['±Quota: "a" → "b"', "±Rules:", "-y", "+z"]);
});

test("changes to secrets have no values", () => {
  const lines = changes({ Items: { a: "one", gone: "two" } }, { Items: { a: "three", Hash: "four" } }, true);
  assert.deepEqual(lines.map((line) => line.sign + line.text), ["±Items.a", "-Items.gone", "+Items.Hash"]);
});
