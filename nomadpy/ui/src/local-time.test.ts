import assert from "node:assert/strict";
import { test } from "node:test";
import { withLocalTimes } from "./local-time.ts";

test("the times in a message are in the browser's time zone", (context) => {
  const { TZ: original = "UTC" } = process.env;
  context.after(() => Object.assign(process.env, { TZ: original }));
  Object.assign(process.env, { TZ: "Asia/Tokyo" });
  assert.equal(withLocalTimes("It is from 2026-01-02T20:00:05Z. Use -to 2026-01-02T21:00:00Z."), "It is from 2026-01-03 05:00:05. Use 2026-01-03 06:00:00.");
});
