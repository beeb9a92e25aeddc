import assert from "node:assert/strict";
import { test } from "node:test";
import type { JobStub } from "../../api/types.ts";
import type { Alert } from "../alerts/alert.ts";
import { changedSince } from "./changes.ts";
import { membersCheck, withLostNodes } from "./checks.ts";
import { defaultService } from "./default-service.ts";
import { alertsAbout, ratesOf, type Traffic } from "./traffic.ts";

const traffic = (Requests: number, Errors = 0, Broken?: number) =>
  ({ Since: 0, Until: 60, Total: { Requests, Errors, Broken }, History: [{ Timestamp: 0, Requests: 0 }, { Timestamp: 30, Requests }], Unreachable: [] }) as unknown as Traffic;

test("rates start with the first request, and one error is not a failing application", () => {
  assert.deepEqual(ratesOf(traffic(60, 6)), { requestsPerS: 2, errorRatio: 0.1, tone: "warning", brokenRatio: 0, brokenTone: "good", isFailing: true });
  assert.equal(ratesOf(traffic(2, 1)).isFailing, false);
});

test("broken pages make an application fail without any server error", () => {
  const { errorRatio, brokenTone, isFailing } = ratesOf(traffic(60, 0, 50));
  assert.deepEqual([errorRatio, brokenTone, isFailing], [0, "bad", true]);
});

test("an error rate is not good without requests, or without some node's data", () => {
  const partial = { ...traffic(5), Unreachable: [{ NodeID: "n", NodeName: "h2" }] };
  assert.deepEqual([traffic(5), traffic(0), partial].map((figures) => ratesOf(figures).tone), ["good", "unknown", "unknown"]);
});

test("an application's alerts include the lost host behind them, but not its neighbors'", () => {
  const rows = [["", "host/h1", "1"], ["a", "job/web", "1"], ["a", "job/other", "1"], ["b", "job/web", "2"], ["", "host/h2", "2"]];
  const alerts = rows.map(([Namespace, Subject, Incident]) => ({ Namespace, Subject, Incident }) as Alert);
  assert.deepEqual(alertsAbout(alerts, "a", ["job/web"]), alerts.slice(0, 2));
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

test("logs and shells open on a running service", () => {
  const jobs = [
    { ID: "dump", Type: "batch", Status: "running", Periodic: true },
    { ID: "migrate", Type: "batch", Status: "dead" },
    { ID: "web", Type: "service", Status: "running" },
  ] as JobStub[];
  assert.equal(defaultService(jobs)?.ID, "web");
});
