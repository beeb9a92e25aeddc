/** Derive the overview's recent activity. Pure. */
import type { AllocationStub, Deployment, JobStub } from "../../api/types.ts";
import { plural } from "../../format.ts";
import type { Tone } from "../../status.ts";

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
