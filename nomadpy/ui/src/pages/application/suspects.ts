/** Find the services that may cause failing requests, which are measured only where they enter an application. Pure. */
import type { JobStub } from "../../api/types.ts";
import { stateOf } from "../../health.ts";
import type { GraphEdge } from "../dependencies/layers.ts";

/** The jobs of one release are submitted together. */
const SAME_RELEASE_NS = 5e9;

export interface Suspects {
  /** The service at which the requests enter. */
  entry: JobStub;
  /** The services that it may pass them on to, with the most recently changed one first. */
  behind: JobStub[];
  /** The one of those that changed after the entry did. */
  changed: JobStub | undefined;
}

export const failsRequests = (job: JobStub): boolean => job.Health?.ReasonCode === "failing-requests";

/** A proxy need not declare its backends, so a service that changed after it is a suspect too. */
export function suspectsOf(jobs: readonly JobStub[], edges: readonly Pick<GraphEdge, "JobID" | "DependsOn">[]): Suspects[] {
  const running = jobs.filter((job) => job.Type === "service" && stateOf(job) === "healthy").sort((a, b) => b.SubmitTime - a.SubmitTime);
  return jobs
    .filter(failsRequests)
    .map((entry) => {
      const changed = running.slice(0, 1).find((job) => job.SubmitTime > entry.SubmitTime + SAME_RELEASE_NS);
      const isBackend = (job: JobStub) => edges.some((edge) => edge.JobID === entry.ID && edge.DependsOn === job.ID);
      return { entry, changed, behind: running.filter((job) => job === changed || isBackend(job)) };
    })
    .filter(({ behind }) => behind.length > 0);
}
