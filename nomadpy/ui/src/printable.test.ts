import assert from "node:assert/strict";
import { test } from "node:test";
import { escapeChildren, printable } from "./printable.ts";

test("control characters and overrides are escaped, and ordinary text is not", () => {
  assert.equal(printable("a\x1b[31m\x07\u202eb"), "a\\x1b[31m\\x07\\u202eb");
  assert.equal(printable("größe\t日本\r\n"), "größe\t日本\r\n");
});

test("nested children are escaped", () => {
  assert.deepEqual(escapeChildren(["\x00", [1, "\x7f"], null]), ["\\x00", [1, "\\x7f"], null]);
});
