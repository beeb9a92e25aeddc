import assert from "node:assert/strict";
import { test } from "node:test";
import type { AllocationStub, Deployment, JobStub } from "../../api/types.ts";
import { attention, lately } from "./news.ts";

const NOW = 1e18;
const MINUTE = 60e9;

const job = (ID: string, more: Partial<JobStub> = {}): JobStub =>
  ({ ID, Name: ID, Namespace: "default", Type: "service", Status: "running", SubmitTime: NOW - 2 * 60 * MINUTE, ParentID: "", ...more }) as JobStub;

const health = (State: string, Reason = "") => ({ Health: { State, Reason } }) as Partial<JobStub>;

test("the worst comes first, with the cause that the servers report", () => {
  const jobs = [job("web", health("healthy")), job("big", health("blocked", "not enough memory")), job("loop", health("failing", "exit code 1"))];
  const nodes = [{ ID: "n1", Name: "a", Status: "disconnected", SchedulingEligibility: "eligible", Drain: false }];
  const found = attention(jobs, [], nodes, { Healthy: false, FailureTolerance: 0, Servers: [{ Name: "s1", Healthy: false }] });
  assert.deepEqual(found.map((one) => one.text), ["Servers: s1", "loop", "Node a", "big"]);
  assert.equal(found[1]?.detail, "exit code 1");
});

test("one server alone is no warning", () => {
  assert.deepEqual(attention([], [], undefined, { Healthy: true, FailureTolerance: 0, Servers: [{ Name: "s1", Healthy: true }] }), []);
});

test("failures of a group are one line, and an hour ends", () => {
  const alloc = (ID: string, ago: number) =>
    ({ ID, Name: `web.g[${ID}]`, JobID: "web", TaskGroup: "g", Namespace: "default", ClientStatus: "failed", ModifyTime: NOW - ago * MINUTE }) as AllocationStub;
  const deployment = { JobID: "db", JobVersion: 2, Namespace: "default", Status: "successful", ModifyTime: NOW - 5 * MINUTE } as Deployment;
  const found = lately([job("old"), job("new", { SubmitTime: NOW - MINUTE })], [deployment], [alloc("1", 3), alloc("2", 2), alloc("3", 61)], NOW);
  assert.deepEqual(found.map((one) => one.text), ["new was submitted", "2 allocations of web.g failed", "db version 2: deployed"]);
});
