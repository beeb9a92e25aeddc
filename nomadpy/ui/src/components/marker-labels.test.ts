import assert from "node:assert/strict";
import { test } from "node:test";
import { placeLabels } from "./marker-labels.ts";

const place = (...positions: number[]) =>
  placeLabels(
    positions.map((x, index) => ({ x, label: `release ${index + 1}` })),
    () => 50,
  ).map(({ label, row }) => `${row} ${label}`);

test("close releases keep their labels, in rows of their own", () => {
  assert.deepEqual(place(0, 10, 20, 100), ["0 release 1", "1 release 2", "2 release 3", "0 release 4"]);
});

test("releases that do not fit share a range", () => {
  assert.deepEqual(place(0, 1, 2, 3, 4), ["0 release 1", "1 release 2", "2 release 3–5", "3 ", "3 "]);
});
