/** Choose the service whose logs or shell open first. */
import type { JobStub } from "../../api/types.ts";

/** Prefer a service that keeps running to a migration or a schedule. */
export function defaultService(jobs: JobStub[]): JobStub | undefined {
  const running = jobs.filter((job) => job.Status === "running" && !job.Periodic && !job.ParameterizedJob);
  return running.find((job) => job.Type === "service") ?? running[0] ?? jobs[0];
}
