import assert from "node:assert/strict";
import { test } from "node:test";
import { ago, bytes, duration, megahertz, mebibytes, percent, plural, resourceTime } from "./format.ts";

test("bytes have the unit in which they are short", () => {
  assert.deepEqual([0, 512, 1536, 1048575, 5 * 2 ** 30].map(bytes), ["0 B", "512 B", "1.5 KiB", "1 MiB", "5 GiB"]);
  assert.equal(mebibytes(256), "256 MiB");
});

test("clock rates from a thousand MHz on are GHz", () => {
  assert.deepEqual([500, 2500, 48000].map(megahertz), ["500 MHz", "2.5 GHz", "48 GHz"]);
});

test("a little is not nothing", () => {
  assert.deepEqual([0, 0.004, 0.42, 1, NaN].map(percent), ["0%", "<1%", "42%", "100%", "–"]);
});

test("durations name their two largest units", () => {
  assert.deepEqual([0, 59, 3600, 90061, 86405].map(duration), ["0s", "59s", "1h", "1d 1h", "1d"]);
});

test("times are told from the present, also those to come", () => {
  const now = 1_000_000;
  const at = (seconds: number) => ago((now + seconds * 1000) * 1e6, now);
  assert.deepEqual([-300, -0.4, 90].map(at), ["5m ago", "just now", "in 1m"]);
});

test("one thing has no s", () => {
  assert.deepEqual([plural(1, "job"), plural(1200, "job"), plural(0, "entry", "entries")], ["1 job", "1,200 jobs", "0 entries"]);
});

test("small amounts of resource time use smaller units", () => {
  assert.equal(resourceTime(0.000056, 0.000076, "GHz"), "3.4 of 4.6 MHz-minutes");
  assert.equal(resourceTime(0.25, 0.5, "GiB"), "256 of 512 MiB-hours");
  assert.equal(resourceTime(0.001, 1200, "GHz"), "<0.1 of 1,200 GHz-hours");
});
