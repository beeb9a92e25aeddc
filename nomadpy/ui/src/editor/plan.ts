/** Parse and plan a job file on the server. */
import { ApiError, get, path, put, withQuery } from "../api/client.ts";
import type { Explanation } from "../api/types.ts";
import { isJson, jobOfJson, type Plan } from "../job-plan.ts";

export interface Planned {
  job: Record<string, unknown>;
  namespace: string;
  plan: Plan;
  explanation: Explanation | undefined;
  source: string;
  /** The file of the job's current version, if it was submitted with one. */
  previous: string | undefined;
}

/** The result has no defaults, so that its namespace and region are set only if the file sets them. */
export async function parse(source: string, variables: string, namespace: string): Promise<Record<string, unknown>> {
  if (isJson(source)) return jobOfJson(source);
  return put(withQuery("/v1/jobs/parse", { namespace }), { JobHCL: source, Variables: variables });
}

export async function planOf(source: string, variables: string, fallback: string): Promise<Planned> {
  const job = await parse(source, variables, fallback);
  if (typeof job["ID"] !== "string" || !job["ID"]) throw new Error('The job has no ID. Add one, such as job "web" { ... }');
  const given = job["Namespace"];
  const namespace = typeof given === "string" && given ? given : fallback;
  const body = { Job: { ...job, Namespace: namespace }, Diff: true };
  const plan = await put<Plan>(withQuery(path`/v1/job/${job["ID"]}/plan`, { namespace }), body);
  let explanation: Explanation | undefined;
  if (Object.keys(plan.FailedTGAllocs ?? {}).length) {
    try {
      explanation = await put<Explanation>(withQuery(path`/v1/job/${job["ID"]}/explain`, { namespace }), body);
    } catch (cause) {
      // The plan is still useful if the token cannot read nodes.
      if (!(cause instanceof ApiError)) throw cause;
    }
  }
  const previous = plan.Diff?.Type === "Edited" ? await storedSource(job["ID"], namespace) : undefined;
  return { job: body.Job, namespace, plan, explanation, source, previous };
}

async function storedSource(id: string, namespace: string): Promise<string | undefined> {
  try {
    const { Version: version } = await get<{ Version: number }>(withQuery(path`/v1/job/${id}`, { namespace }));
    return (await get<{ Source: string }>(withQuery(path`/v1/job/${id}/submission`, { namespace, version }))).Source || undefined;
  } catch (cause) {
    // The plan's own diff still shows every change.
    if (cause instanceof ApiError) return undefined;
    throw cause;
  }
}
