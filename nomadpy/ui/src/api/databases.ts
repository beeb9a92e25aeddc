/** The databases that `nomadpy postgres` created, with their live health and the jobs that are attached to them. */
import { useEffect, useState } from "preact/hooks";
import type { Database } from "../application-health.ts";
import { useMarkedJobs } from "../components/job-columns.tsx";
import { DATABASE_KEY } from "../filter.ts";
import { get, path, withQuery } from "./client.ts";
import type { JobStub } from "./types.ts";

const RETRY_MS = 5000;

interface Policy {
  NetworkPolicy?: { AllowFrom?: string[] | null } | null;
}

const urlOf = (job: JobStub) => withQuery(path`/v1/job/${job.ID}`, { namespace: job.Namespace });

/** `data` is undefined while loading, and after an error. */
export function useDatabases(namespace: string): { data: Database[] | undefined; error: string } {
  const live = useMarkedJobs(DATABASE_KEY, namespace);
  const [read, setRead] = useState<{ users: Map<string, string[]>; error: string }>({ users: new Map(), error: "" });
  // Only the full job has its network policy, and changing that submits a new version.
  const versions = live.data?.map((job) => `${urlOf(job)} ${job.SubmitTime}`).join();
  useEffect(() => {
    const control = new AbortController();
    let retry: ReturnType<typeof setTimeout> | undefined;
    const usersOf = async (url: string) => [url, (await get<Policy>(url, { signal: control.signal })).NetworkPolicy?.AllowFrom ?? []] as const;
    const load = async () => {
      try {
        setRead({ users: new Map(await Promise.all((live.data ?? []).map(urlOf).map(usersOf))), error: "" });
      } catch (cause) {
        if (control.signal.aborted) return;
        setRead({ users: new Map(), error: cause instanceof Error ? cause.message : String(cause) });
        retry = setTimeout(load, RETRY_MS);
      }
    };
    void load();
    return () => {
      control.abort();
      clearTimeout(retry);
    };
  }, [versions]);
  const error = live.error?.message ?? read.error;
  const isComplete = !error && live.data?.every((job) => read.users.has(urlOf(job)));
  return { data: isComplete ? live.data?.map((job) => ({ job, users: read.users.get(urlOf(job)) ?? [] })) : undefined, error };
}
