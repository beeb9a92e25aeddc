/** Combine the health of an application's jobs and of the databases that they use. Pure. */
import type { JobStub } from "./api/types.ts";
import { plural } from "./format.ts";
import { isUnhealthy, severity, stateOf } from "./health.ts";

export interface Database {
  job: JobStub;
  /** The attached jobs, as NAMESPACE/ID. */
  users: readonly string[];
}

export interface ApplicationHealth {
  state: string;
  /** Such as "1 of 2 services healthy, 2 of 3 instances running". */
  counts: string;
  problems: { name: string; isDatabase: boolean; state: string; reason: string }[];
}

/** A job that is scaled to zero has a reason, and is not a problem. */
const isIdle = (job: JobStub) => stateOf(job) === "stopped" && Boolean(job.Health?.Reason);
const works = (job: JobStub) => ["healthy", "succeeded"].includes(stateOf(job));
const serves = (database: JobStub) => ["healthy", "degraded", "deploying"].includes(stateOf(database));

export function databasesOf(jobs: readonly JobStub[], databases: readonly Database[]): JobStub[] {
  const ids = new Set(jobs.map((job) => `${job.Namespace}/${job.ID}`));
  return databases.filter(({ users }) => users.some((user) => ids.has(user))).map(({ job }) => job);
}

/** The state is that of `nomadpy stack ls`, except that a database outage degrades it. databases: undefined if unknown. */
export function applicationHealth(jobs: readonly JobStub[], databases: readonly Database[] | undefined): ApplicationHealth {
  const active = jobs.filter((job) => !isIdle(job));
  const used = databasesOf(jobs, databases ?? []);
  const states = new Set(active.map(stateOf));
  const isStopped = active.every((job) => stateOf(job) === "stopped");
  if (!isStopped && (states.has("stopped") || !used.every(serves))) states.add("degraded");
  const worst = [...states].sort((a, b) => severity(a) - severity(b))[0] ?? "stopped";
  const problem = (job: JobStub, isDatabase: boolean) => ({ name: job.ID, isDatabase, state: stateOf(job), reason: job.Health?.Reason ?? "" });
  const problems = [
    ...used.filter((job) => !serves(job) || isUnhealthy(stateOf(job))).map((job) => problem(job, true)),
    ...active.filter((job) => !isStopped && !works(job)).map((job) => problem(job, false)),
  ];
  return {
    state: worst === "healthy" && !databases ? "unknown" : worst,
    counts: isStopped ? "" : countsOf(active),
    problems: problems.sort((a, b) => severity(a.state) - severity(b.state)),
  };
}

function countsOf(jobs: readonly JobStub[]): string {
  const services = `${jobs.filter(works).length} of ${plural(jobs.length, "service")} healthy`;
  const lasting = jobs.filter((job) => !job.Periodic && !job.ParameterizedJob);
  const sum = (name: "Running" | "Desired") => lasting.reduce((total, job) => total + (job.Health?.[name] ?? 0), 0);
  return sum("Desired") ? `${services}, ${sum("Running")} of ${plural(sum("Desired"), "instance")} running` : services;
}
