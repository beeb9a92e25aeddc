import assert from "node:assert/strict";
import { test } from "node:test";
import { shellWords } from "./shell-words.ts";

test("quotes and backslashes keep words together", () => {
  assert.deepEqual(shellWords(` sh -c "echo \\"hello\\" world" a\\ b x'y z' ''`), ["sh", "-c", 'echo "hello" world', "a b", "xy z", ""]);
});

test("an unmatched quote is an error", () => {
  assert.throws(() => shellWords('sh -c "echo'), /unmatched "/);
});
