import assert from "node:assert/strict";
import { test } from "node:test";
import { LogLines } from "./log-lines.ts";

test("a line may come in pieces, and colors are left out", () => {
  const log = new LogLines(100);
  for (const piece of ["one\ntw", "o\n\x1b[31mred", "\x1b[0m\r\nend"]) log.add(piece);
  assert.equal(log.text(""), "one\ntwo\nred\nend");
  assert.equal(log.text("RE"), "red");
});

test("only the newest lines are kept", () => {
  const log = new LogLines(10);
  for (let line = 0; line < 100; line++) log.add(`${line}\n`);
  const lines = log.text("").split("\n");
  assert.ok(lines.length <= 13);
  assert.equal(lines.at(-2), "99");
  assert.equal(log.dropped + lines.length, 101);
});
