import assert from "node:assert/strict";
import { test } from "node:test";
import type { JobStub } from "../../api/types.ts";
import { serverCounts } from "../../server-health.ts";
import type { Alert } from "../alerts/alert.ts";
import { incidents, type NodeStub, type Sources } from "./incidents.ts";

const job = (ID: string, State: string, Reason = "") => ({ ID, Name: ID, Namespace: "default", Health: { State, Reason } }) as JobStub;
const node = (Name: string, Status = "ready", StatusDescription = "") => ({ ID: `id-${Name}`, Name, Address: Name, Status, StatusDescription }) as NodeStub;
const peer = (name: string, SerfStatus = "alive", Healthy = SerfStatus === "alive") => ({ Name: `${name}.global`, SerfStatus, Healthy });
const alert = (Kind: string, Subject: string, Incident: string, more: Partial<Alert> = {}) =>
  ({ ID: Kind + Subject, Kind, Subject, Incident, Severity: "critical", Namespace: Subject.startsWith("host/") ? "" : "default", NextStep: `fix ${Subject}`, ...more }) as Alert;
const outline = (sources: Sources) => incidents(sources).map((row) => [row.text, ...row.consequences.map((entry) => entry.text)]);

const REMOVED = { FailureTolerance: 0, Servers: [peer("h1"), peer("h3")], MissingServers: [{ ID: "s2", Name: "h2", Address: "" }] };

test("a lost host is one incident before any alert is raised", () => {
  const sources = {
    nodes: [node("h1"), node("h2", "ready", "not responding")],
    servers: { FailureTolerance: 0, Servers: [peer("h1"), peer("h2", "failed"), peer("h3")] },
    jobs: [job("web", "degraded", 'node "h2" is not responding'), job("pg", "failing", 'the database has no primary; node "h2" is not responding'), job("ok", "healthy")],
  };
  assert.deepEqual(outline(sources), [["Host h2", "pg", "Servers", "web"]]);
  assert.match(incidents(sources)[0]!.nextStep, /`nomadpy cluster replace h2 USER@NEW`/);
});

test("a node that left is no incident", () => {
  assert.deepEqual(outline({ nodes: [node("h1"), node("h2", "down", "left the cluster")] }), []);
});

test("a lost host stays one incident after its alerts are raised and autopilot removes it", () => {
  const sources = {
    nodes: [node("h1"), node("h2", "down")],
    servers: REMOVED,
    jobs: [job("api", "failing", "a health check is failing"), job("loop", "failing", "exit code 1")],
    alerts: [
      alert("node-lost", "host/h2", "a"),
      alert("server-lost", "host/h2", "a"),
      alert("no-failure-tolerance", "servers", "a"),
      alert("job-unhealthy", "job/api", "a"),
      alert("job-unhealthy", "job/loop", "b"),
      alert("deployment-failed", "job/loop", "b"),
      alert("volume-replica-behind", "volume/files", "a", { Severity: "warning" }),
      alert("ingress-errors", "service/api", "a", { ClearTime: 1 }),
    ],
  };
  assert.deepEqual(outline(sources), [["Host h2", "api", "Servers", "volume/files"], ["loop", "job/loop"]]);
  assert.deepEqual(serverCounts(REMOVED), { healthy: 2, total: 3 });
  assert.match(incidents(sources)[0]!.consequences[1]!.detail!, /^2 of 3 servers are healthy/);
});

test("hosts that the servers put in one incident share a row", () => {
  const alerts = [alert("node-lost", "host/a", "rack"), alert("node-lost", "host/b", "rack"), alert("node-lost", "host/c", "other")];
  assert.deepEqual(outline({ alerts }), [["Host a", "Host b"], ["Host c"]]);
});

test("replacing a host is not suggested while it restarts, or while it only lags", () => {
  const [restart] = incidents({ nodes: [node("h2", "down")], restarting: ["h2"] });
  const [lag] = incidents({ servers: { FailureTolerance: 0, Servers: [peer("h1"), peer("h2", "alive", false), peer("h3")] } });
  assert.deepEqual([restart?.state, lag?.text], ["restarting", "Servers"]);
  assert.doesNotMatch(restart!.nextStep + lag!.nextStep, /replace/);
});

test("a host's name cannot change the suggested command", () => {
  assert.match(incidents({ nodes: [node("a; reboot", "down")] })[0]!.nextStep, /replace HOST USER@NEW/);
});

test("a single server and the former node of a reinstalled host are not incidents", () => {
  assert.deepEqual(outline({ servers: { FailureTolerance: 0, Servers: [peer("h1")] }, nodes: [node("h1", "down"), node("h1")] }), []);
});

test("the worst comes first, with the cause that the servers report", () => {
  const rows = incidents({ jobs: [job("big", "blocked", "not enough memory"), job("loop", "failing", "exit code 1")] });
  assert.deepEqual(rows.map((row) => row.text), ["loop", "big"]);
  assert.equal(rows[0]?.detail, "exit code 1");
});
