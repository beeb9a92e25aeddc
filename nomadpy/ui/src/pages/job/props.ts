/** What each tab of the job page receives. */
import type { Live } from "../../api/live.ts";
import type { Job, JobHealth, JobSummary } from "../../api/types.ts";

export interface JobPartProps {
  job: Job;
  summary: Live<JobSummary>;
  health: Live<JobHealth>;
}
