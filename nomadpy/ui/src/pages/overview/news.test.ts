import assert from "node:assert/strict";
import { test } from "node:test";
import type { AllocationStub, Deployment, JobStub } from "../../api/types.ts";
import { lately } from "./news.ts";

const NOW = 1e18;
const MINUTE = 60e9;

const job = (ID: string, more: Partial<JobStub> = {}): JobStub =>
  ({ ID, Name: ID, Namespace: "default", Type: "service", Status: "running", SubmitTime: NOW - 2 * 60 * MINUTE, ParentID: "", ...more }) as JobStub;

test("failures of a group are one line, and an hour ends", () => {
  const alloc = (ID: string, ago: number) =>
    ({ ID, Name: `web.g[${ID}]`, JobID: "web", TaskGroup: "g", Namespace: "default", ClientStatus: "failed", ModifyTime: NOW - ago * MINUTE }) as AllocationStub;
  const deployment = { JobID: "db", JobVersion: 2, Namespace: "default", Status: "successful", ModifyTime: NOW - 5 * MINUTE } as Deployment;
  const found = lately([job("old"), job("new", { SubmitTime: NOW - MINUTE })], [deployment], [alloc("1", 3), alloc("2", 2), alloc("3", 61)], NOW);
  assert.deepEqual(found.map((one) => one.text), ["new was submitted", "2 allocations of web.g failed", "db version 2: deployed"]);
});
