/** Summarize a job's state from its list entry. Pure. */
import type { GroupSummary, JobStub } from "./api/types.ts";
import type { Tone } from "./status.ts";

export interface JobState {
  word: string;
  tone: Tone;
}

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

export function jobState(job: Pick<JobStub, "Status" | "Stop" | "Type" | "Periodic" | "ParameterizedJob" | "JobSummary">): JobState {
  if (job.Stop) return { word: "stopped", tone: "ended" };
  if (job.Periodic) return { word: "scheduled", tone: "good" };
  if (job.ParameterizedJob) return { word: "ready to dispatch", tone: "good" };
  const counts = countsOf(job);
  if (counts.Queued > 0) return { word: "unplaced allocations", tone: "warning" };
  if (job.Status === "dead") {
    if (job.Type === "batch" || job.Type === "sysbatch") {
      return counts.Failed + counts.Lost > 0 ? { word: "failed", tone: "bad" } : { word: "complete", tone: "ended" };
    }
    return { word: "failed", tone: "bad" };
  }
  if (counts.Starting > 0) return { word: "starting", tone: "progress" };
  if (job.Status === "running") return { word: "running", tone: "good" };
  return { word: "pending", tone: "progress" };
}
