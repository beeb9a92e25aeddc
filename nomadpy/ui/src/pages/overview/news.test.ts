import assert from "node:assert/strict";
import { test } from "node:test";
import type { AllocationStub, Deployment, JobStub } from "../../api/types.ts";
import { attention, lately } from "./news.ts";

const NOW = 1e18;
const MINUTE = 60e9;

const job = (ID: string, more: Partial<JobStub> = {}): JobStub =>
  ({ ID, Name: ID, Namespace: "default", Type: "service", Status: "running", SubmitTime: NOW - 2 * 60 * MINUTE, ParentID: "", ...more }) as JobStub;

const summary = (Queued: number) => ({ Children: null, Summary: { g: { Queued, Complete: 0, Failed: 0, Running: 0, Starting: 0, Lost: 0, Unknown: 0 } } });

test("the worst comes first, and a batch that failed is no lasting trouble", () => {
  const jobs = [
    job("web"),
    job("big", { JobSummary: summary(2) }),
    job("gone", { Status: "dead" }),
    job("import", { Type: "batch", Status: "dead", JobSummary: { Children: null, Summary: { g: { ...summary(0).Summary.g, Failed: 1 } } } }),
  ];
  const nodes = [{ ID: "n1", Name: "a", Status: "disconnected", SchedulingEligibility: "eligible", Drain: false }];
  const found = attention(jobs, [], nodes, { Healthy: false, FailureTolerance: 0, Servers: [{ Name: "s1", Healthy: false }] });
  assert.deepEqual(found.map((one) => one.text), ["Unhealthy servers: s1", "gone failed", "Node a is disconnected", "big has unplaced allocations"]);
});

test("one server alone is no warning", () => {
  assert.deepEqual(attention([], [], undefined, { Healthy: true, FailureTolerance: 0, Servers: [{ Name: "s1", Healthy: true }] }), []);
});

test("failures of a group are one line, and an hour ends", () => {
  const alloc = (ID: string, ago: number) =>
    ({ ID, Name: `web.g[${ID}]`, JobID: "web", TaskGroup: "g", Namespace: "default", ClientStatus: "failed", ModifyTime: NOW - ago * MINUTE }) as AllocationStub;
  const deployment = { JobID: "db", JobVersion: 2, Namespace: "default", Status: "successful", ModifyTime: NOW - 5 * MINUTE } as Deployment;
  const found = lately([job("old"), job("new", { SubmitTime: NOW - MINUTE })], [deployment], [alloc("1", 3), alloc("2", 2), alloc("3", 61)], NOW);
  assert.deepEqual(found.map((one) => one.text), ["new was registered", "2 allocations of web.g failed", "db version 2: deployed"]);
});
