import assert from "node:assert/strict";
import { test } from "node:test";
import type { JobStub } from "../../api/types.ts";
import type { UsageHistory } from "../../api/usage.ts";
import { changedSince } from "./changes.ts";
import { membersCheck, withLostNodes } from "./checks.ts";
import { ratesOf } from "./traffic.ts";

const history = (IngressRequests: (number | null)[], IngressErrors: (number | null)[] = []): UsageHistory => ({
  StepSeconds: 100,
  Timestamps: [0, 100, 200, 300, 400],
  Series: [{ Service: "web", Metrics: { IngressRequests, IngressErrors } }, { Service: "other", Metrics: { IngressRequests: [9, 9, 9, 9, 9] } }],
  Unreachable: [],
});

test("rates cover the application's own services in the last five minutes", () => {
  const rates = ratesOf(history([900, 900, null, 300, 300], [900, 0, null, 60, 0]), ["web"], 500);
  assert.deepEqual([rates.requestsPerS, rates.errorRatio, rates.tone], [2, 0.1, "warning"]);
  assert.equal(ratesOf(history([null, null, null, null, 300]), ["web"], 500).requestsPerS, 3);
});

test("an error rate is not good without requests, or without some node's data", () => {
  const busy = history([1, 1, 1, 1, 1]);
  const toneOf = (usage: UsageHistory) => ratesOf(usage, ["web"], 500).tone;
  assert.deepEqual([busy, history([]), { ...busy, Unreachable: [{ NodeID: "n", NodeName: "h2" }] }].map(toneOf), ["good", "unknown", "unknown"]);
});

test("only a healthy database with a replica is good", () => {
  const toneOf = (State: string, Desired: number) => membersCheck({ Health: { State, Running: Desired, Desired, Reason: "" } } as JobStub).Tone;
  assert.deepEqual([toneOf("healthy", 3), toneOf("healthy", 1), toneOf("failing", 3), membersCheck(undefined).Tone], ["good", "warning", "bad", "unknown"]);
});

test("a replica is not good once its node is lost", () => {
  const replica = { Tone: "good", Text: "on h1", Time: 1, Detail: "" } as const;
  assert.deepEqual([withLostNodes(replica, []).Tone, withLostNodes(replica, ["h1"]).Tone], ["good", "warning"]);
});

test("changes after the last release are listed, newest first", () => {
  const jobs = [1, 100, 200].map((seconds) => ({ ID: String(seconds), SubmitTime: seconds * 1e9 }) as JobStub);
  assert.deepEqual(changedSince(jobs, 0).map((job) => job.ID), ["200", "100"]);
});
