/** What each tab of the job page receives. */
import type { Live } from "../../api/live.ts";
import type { Job, JobHealth, JobSummary } from "../../api/types.ts";

export interface JobPartProps {
  job: Job;
  summary: Live<JobSummary>;
  health: Live<JobHealth>;
}

/** The servers derive this job from its parent's `workers` block, and reject direct changes to it. */
export const isWorkerPool = (job: Pick<Job, "ID" | "ParentID">): boolean => job.ID === `${job.ParentID}/workers`;
