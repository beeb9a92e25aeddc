/** Read a job's state and counts from its list entry. The servers compute its health. Pure. */
import type { GroupSummary, JobStub } from "./api/types.ts";

export type Counts = GroupSummary;

const NONE: Counts = { Queued: 0, Complete: 0, Failed: 0, Running: 0, Starting: 0, Lost: 0, Unknown: 0 };

/** The allocations of all groups together. */
export function countsOf(job: Pick<JobStub, "JobSummary">): Counts {
  const total = { ...NONE };
  for (const group of Object.values(job.JobSummary?.Summary ?? {})) {
    for (const name of Object.keys(NONE) as (keyof Counts)[]) total[name] += group[name] ?? 0;
  }
  return total;
}

export const stateOf = (job: Pick<JobStub, "Health" | "Status">): string => job.Health?.State ?? job.Status;
