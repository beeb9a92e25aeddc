import assert from "node:assert/strict";
import { test } from "node:test";
import { figuresOf, grown } from "./series.ts";

const figure = (key: string, value: number) => ({ key, name: key, labels: "", value });

test("series are told apart by the labels that differ", () => {
  const metrics = {
    Timestamp: "",
    Gauges: [{ Name: "jobs", Labels: { host: "a", job: "web" }, Value: 3 }],
    Counters: [{ Name: "calls", Labels: null, Rate: 0.5 }],
    Samples: [{ Name: "took", Labels: null, Mean: 7 }],
  };
  assert.deepEqual(
    figuresOf(metrics).map((one) => [one.name, one.labels, one.value]),
    [
      ["jobs", "job=web", 3],
      ["calls", "", 0.5],
      ["took", "", 7],
    ],
  );
});

test("a series has a gap where a value was missing, and the same reading counts once", () => {
  let series = grown({ times: [], values: {} }, [figure("a", 1)], 10, 2);
  series = grown(series, [figure("b", 2)], 20, 2);
  assert.equal(grown(series, [], 20, 2), series);
  assert.deepEqual(series, { times: [10, 20], values: { a: [1, null], b: [null, 2] } });
  assert.deepEqual(grown(series, [], 30, 2), { times: [20, 30], values: { a: [null, null], b: [2, null] } });
});
