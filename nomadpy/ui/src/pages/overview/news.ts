/** Derive the overview's problem list and recent activity. Pure. */
import type { AllocationStub, Deployment, JobStub } from "../../api/types.ts";
import { waitsForPromotion } from "../../deployment-state.ts";
import { plural } from "../../format.ts";
import { isUnhealthy, stateOf } from "../../health.ts";
import { type Tone, toneOf } from "../../status.ts";
import { type Alert, alertState } from "../alerts/alert.ts";

export interface NodeStub {
  ID: string;
  Name: string;
  Status: string;
  SchedulingEligibility: string;
  Drain: boolean;
}

export interface ServerHealth {
  Healthy: boolean;
  FailureTolerance: number;
  Servers: { Name: string; Healthy: boolean }[] | null;
}

/** One list entry. `to` identifies the job, node or allocation that it links to. */
export interface News {
  tone: Tone;
  /** The label of its badge. */
  state?: string;
  text: string;
  /** The cause. */
  detail?: string;
  to?: { kind: "job"; id: string; namespace: string } | { kind: "node" | "allocation"; id: string } | { kind: "servers" } | { kind: "alerts" };
  timeNs?: number;
}

const HOUR_NS = 3600e9;

/** Current problems, most severe first. A list is undefined if the token cannot read it. Job, node and server states show immediately, before they become alerts. */
export function attention(
  jobs: readonly JobStub[],
  deployments: readonly Deployment[],
  nodes: readonly NodeStub[] | undefined,
  servers: ServerHealth | undefined,
  alerts: readonly Alert[] = [],
): News[] {
  const found: News[] = [];
  const sick = (servers?.Servers ?? []).filter((one) => !one.Healthy);
  if (sick.length) found.push({ tone: "bad", state: "unhealthy", text: `Servers: ${sick.map((one) => one.Name).join(", ")}`, to: { kind: "servers" } });
  else if (servers && servers.FailureTolerance < 1 && (servers.Servers ?? []).length > 1) {
    found.push({ tone: "warning", state: "at risk", text: "Servers", detail: "Losing one more would cause a loss of quorum", to: { kind: "servers" } });
  }
  for (const node of nodes ?? []) {
    if (node.Status !== "down" && node.Status !== "disconnected") continue;
    const to = { kind: "node", id: node.ID } as const;
    found.push({ tone: toneOf(node.Status), state: node.Status, text: `Node ${node.Name}`, detail: "It has stopped sending heartbeats", to });
  }
  for (const job of jobs) {
    const state = stateOf(job);
    if (!isUnhealthy(state)) continue;
    const to = { kind: "job", id: job.ID, namespace: job.Namespace } as const;
    found.push({ tone: toneOf(state), state, text: job.Name, detail: job.Health?.Reason, timeNs: job.Health?.Since, to });
  }
  for (const one of deployments) {
    const waits = Object.values(one.TaskGroups ?? {}).some(waitsForPromotion);
    if (one.Status === "running" && waits) {
      const to = { kind: "job", id: one.JobID, namespace: one.Namespace } as const;
      found.push({ tone: "progress", state: "waiting", text: one.JobID, detail: `The canaries of version ${one.JobVersion} need to be promoted`, to });
    }
  }
  for (const alert of alerts.filter((alert) => !alert.ClearTime && !found.some((entry) => describes(entry, alert)))) {
    const { word, tone } = alertState(alert);
    found.push({ tone, state: word, text: alert.Subject, detail: alert.Cause, timeNs: alert.StartTime, to: { kind: "alerts" } });
  }
  const order: Tone[] = ["bad", "warning", "progress", "ended"];
  return found.sort((a, b) => order.indexOf(a.tone) - order.indexOf(b.tone));
}

function describes({ to, text, state }: News, alert: Alert): boolean {
  if (to?.kind === "job") return alert.Kind === "job-unhealthy" && alert.Subject === `job/${to.id}` && alert.Namespace === to.namespace;
  if (to?.kind === "node") return alert.Kind === "node-lost" && text === alert.Subject.replace("host/", "Node ");
  return alert.Kind === (state === "at risk" ? "no-failure-tolerance" : "server-lost");
}

/** Activity in the last hour, newest first. Failures in the same group are combined. */
export function lately(
  jobs: readonly JobStub[],
  deployments: readonly Deployment[],
  failed: readonly AllocationStub[],
  nowNs: number,
): News[] {
  const found: News[] = [];
  for (const job of jobs) {
    const to = { kind: "job", id: job.ID, namespace: job.Namespace } as const;
    const text = `${job.Name} was ${job.Stop ? "stopped" : "submitted"}`;
    found.push({ tone: job.Stop ? "ended" : "neutral", text, to, timeNs: job.SubmitTime });
  }
  for (const one of deployments) {
    if (one.Status === "running") continue;
    const to = { kind: "job", id: one.JobID, namespace: one.Namespace } as const;
    const good = one.Status === "successful";
    const text = `${one.JobID} version ${one.JobVersion}: ${good ? "deployed" : one.StatusDescription || one.Status}`;
    found.push({ tone: good ? "good" : one.Status === "failed" ? "bad" : "ended", text, to, timeNs: one.ModifyTime });
  }
  const groups = new Map<string, AllocationStub[]>();
  for (const alloc of failed) {
    if (nowNs - alloc.ModifyTime > HOUR_NS) continue;
    collect(groups, `${alloc.Namespace}/${alloc.JobID}.${alloc.TaskGroup}`, alloc);
  }
  for (const allocs of groups.values()) {
    const newest = allocs.reduce((a, b) => (a.ModifyTime > b.ModifyTime ? a : b));
    const many = allocs.length > 1 ? `${plural(allocs.length, "allocation")} of ${newest.JobID}.${newest.TaskGroup}` : newest.Name;
    const text = `${many} ${newest.ClientStatus === "lost" ? "lost" : "failed"}`;
    found.push({ tone: "bad", text, to: { kind: "allocation", id: newest.ID }, timeNs: newest.ModifyTime });
  }
  return found
    .filter((one) => one.timeNs !== undefined && nowNs - one.timeNs < HOUR_NS)
    .sort((a, b) => b.timeNs! - a.timeNs!);
}

function collect<T>(groups: Map<string, T[]>, key: string, one: T): void {
  const group = groups.get(key);
  if (group) group.push(one);
  else groups.set(key, [one]);
}
