/** Present the health that the servers computed for a job. Pure. */
import type { JobHealth, JobStub } from "./api/types.ts";

const UNHEALTHY = new Set(["failing", "failed", "degraded", "blocked"]);
const ORDER = ["failing", "failed", "degraded", "blocked", "deploying", "healthy", "succeeded", "stopped"];

/** Servers of an older version report only Nomad's status. */
export const stateOf = (job: Pick<JobStub, "Health" | "Status">): string => job.Health?.State || job.Status;

export const isUnhealthy = (state: string): boolean => UNHEALTHY.has(state);

/** A sort key that puts the worst state first. */
export const severity = (state: string): number => (ORDER.includes(state) ? ORDER.indexOf(state) : ORDER.length);

export const kindOf = (job: Pick<JobStub, "Periodic" | "ParameterizedJob" | "Type">): string =>
  job.Periodic ? "periodic" : job.ParameterizedJob ? "parameterized" : job.Type;

/** Describe the running and desired instances. More can be running than are desired, while they stop or are canaries. */
export function countsOf({ Running: running, Desired: desired }: Pick<JobHealth, "Running" | "Desired">): string {
  if (!desired) return running ? `${running} still running` : "";
  return running > desired ? `${running} running, ${desired} desired` : `${running} of ${desired} running`;
}

export function headlineOf(health: Pick<JobHealth, "State" | "Running" | "Desired">): string {
  const state = health.State === "stopped" && health.Running ? "stopping" : health.State;
  return [state.replace(/^./, (letter) => letter.toUpperCase()), countsOf(health)].filter(Boolean).join(": ");
}
