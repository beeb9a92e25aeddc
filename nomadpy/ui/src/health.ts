/** Present the health that the servers computed for a job. Pure. */
import type { JobStub } from "./api/types.ts";

const UNHEALTHY = new Set(["failing", "failed", "degraded", "blocked"]);
const ORDER = ["failing", "failed", "degraded", "blocked", "deploying", "healthy", "succeeded", "stopped"];

/** Servers of an older version report only Nomad's status. */
export const stateOf = (job: Pick<JobStub, "Health" | "Status">): string => job.Health?.State || job.Status;

export const isUnhealthy = (state: string): boolean => UNHEALTHY.has(state);

/** A sort key that puts the worst state first. */
export const severity = (state: string): number => (ORDER.includes(state) ? ORDER.indexOf(state) : ORDER.length);

export const kindOf = (job: Pick<JobStub, "Periodic" | "ParameterizedJob" | "Type">): string =>
  job.Periodic ? "periodic" : job.ParameterizedJob ? "parameterized" : job.Type;
