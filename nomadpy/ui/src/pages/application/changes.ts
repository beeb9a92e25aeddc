/** Find the changes to an application's jobs that came after its last release. Pure. */
import type { JobStub } from "../../api/types.ts";

const MAX_SHOWN = 3;
/** A release gets its time from the clock of whoever deployed it. */
const CLOCK_SKEW_NS = 30e9;

/** Newest first. */
export function changedSince(jobs: readonly JobStub[], releaseNs: number): JobStub[] {
  return jobs
    .filter((job) => job.SubmitTime > releaseNs + CLOCK_SKEW_NS)
    .sort((a, b) => b.SubmitTime - a.SubmitTime)
    .slice(0, MAX_SHOWN);
}
