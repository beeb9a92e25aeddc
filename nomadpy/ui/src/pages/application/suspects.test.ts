import assert from "node:assert/strict";
import { test } from "node:test";
import type { JobStub } from "../../api/types.ts";
import { suspectsOf } from "./suspects.ts";

const job = (ID: string, submittedS: number, State = "healthy", ReasonCode?: string) =>
  ({ ID, Type: "service", SubmitTime: submittedS * 1e9, Health: { State, ReasonCode } }) as JobStub;
const NGINX = job("nginx", 1, "degraded", "failing-requests");
const EDGES = [{ JobID: "nginx", DependsOn: "web" }, { JobID: "web", DependsOn: "db" }];
const named = (jobs: JobStub[], edges = EDGES) => suspectsOf(jobs, edges).map(({ behind, changed }) => [behind.map(({ ID }) => ID), changed?.ID]);

test("a proxy's backend is a suspect", () => {
  assert.deepEqual(named([NGINX, job("web", 1), job("db", 1)]), [[["web"], undefined]]);
});

test("the service that changed last is a suspect, even without depends_on", () => {
  assert.deepEqual(named([NGINX, job("web", 600), job("db", 1)], []), [[["web"], "web"]]);
});

test("a service with nothing behind it, or with a problem of its own, keeps the blame", () => {
  assert.deepEqual(named([NGINX, job("worker", 1)]), []);
  assert.deepEqual(named([job("nginx", 1, "degraded"), job("web", 600)]), []);
});
