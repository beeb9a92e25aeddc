/** Job-level actions. */
import { ApiError, get, path, put, remove, request, withQuery } from "../../api/client.ts";
import type { Allocation, AllocationStub, Job } from "../../api/types.ts";
import { Action } from "../../components/dialog.tsx";
import type { Attempt } from "../../components/form.tsx";
import { where } from "../../filter.ts";
import { afterRestart, isServing } from "../../restart.ts";
import { go } from "../../router.ts";
import type { Registration } from "../services/types.ts";
import { Dispatch } from "./dispatch.tsx";
import { isWorkerPool } from "./props.ts";

const RUNNING_AGAIN_MS = 180_000;

export function JobActions({ job }: { job: Job }) {
  const { ID: id, Namespace: namespace } = job;
  if (isWorkerPool(job)) return job.Status === "running" ? <Restart job={job} /> : null;
  if (job.Stop) {
    return (
      <>
        <Action
          label="Start"
          needs="register-job"
          namespace={namespace}
          primary
          ask={`Start ${job.Name} again?`}
          run={async () => {
            const submission = await get(withQuery(path`/v1/job/${id}/submission`, { namespace, version: job.Version })).catch((cause) => {
              if (!(cause instanceof ApiError && cause.status === 404)) throw cause;
            });
            await put(withQuery("/v1/jobs", { namespace }), { Job: { ...job, Stop: false }, Submission: submission, EnforceIndex: true, JobModifyIndex: job.JobModifyIndex });
            return `Starting ${job.Name}`;
          }}
        >
          <p>Its latest version will be submitted again.</p>
        </Action>
        <Action
          label="Purge"
          needs="purge-job"
          namespace={namespace}
          danger
          ask={`Purge ${job.Name}?`}
          run={async () => {
            if (!(await get<Job>(withQuery(path`/v1/job/${id}`, { namespace }))).Stop) throw new Error(`Someone has started ${job.Name} again. Stop it first.`);
            await remove(withQuery(path`/v1/job/${id}`, { namespace, purge: true }));
            go("/ui/jobs");
            return `Purged ${job.Name}`;
          }}
        >
          <p>This permanently deletes its versions and history.</p>
        </Action>
      </>
    );
  }
  const isTemplate = job.Periodic !== null || (job.ParameterizedJob !== null && !job.Dispatched);
  return (
    <>
      {job.Periodic && <RunNow job={job} />}
      {job.ParameterizedJob && !job.Dispatched && <Dispatch job={job} />}
      {!isTemplate && job.Status === "running" && <Restart job={job} />}
      <Action
        label="Stop"
        needs="deregister-job"
        namespace={namespace}
        danger
        ask={`Stop ${job.Name}?`}
        run={async () => {
          await remove(withQuery(path`/v1/job/${id}`, { namespace }));
          return `Stopping ${job.Name}`;
        }}
      >
        <p>{isTemplate ? "It will not launch new runs. Runs in progress will continue." : "All of its allocations will stop. You can start it again later."}</p>
      </Action>
    </>
  );
}

export function RunNow({ job, exclusive }: { job: Pick<Job, "ID" | "Name" | "Namespace">; exclusive?: boolean }) {
  const run = async () => {
    // Forcing a launch ignores prohibit_overlap.
    const unfinished = withQuery("/v1/jobs", { namespace: job.Namespace, filter: `${where({ ParentID: job.ID })} and Status != "dead"` });
    if (exclusive && (await get<unknown[]>(unfinished)).length) throw new Error("An earlier run has not finished.");
    await put(withQuery(path`/v1/job/${job.ID}/periodic/force`, { namespace: job.Namespace }));
    return `Launched ${job.Name}`;
  };
  return <Action label="Run now" needs="force-periodic-job" namespace={job.Namespace} run={run} />;
}

export function Restart({ job, label = "Restart" }: { job: Pick<Job, "ID" | "Name" | "Namespace">; label?: string }) {
  const run = async (_values: object, _loaded: undefined, { signal, report }: Attempt) => {
    const filter = where({ JobID: job.ID, ClientStatus: "running", DesiredStatus: "run" });
    const query = { namespace: job.Namespace, filter, task_states: false };
    const allocs = await get<AllocationStub[]>(withQuery("/v1/allocations", query));
    const services = withQuery(path`/v1/job/${job.ID}/services`, { namespace: job.Namespace });
    const instances = (await get<Registration[] | null>(services)) ?? [];
    allocs.sort((a, b) => Number(isServing(a.ID, instances)) - Number(isServing(b.ID, instances)));
    for (const [at, alloc] of allocs.entries()) {
      report(`Restarting ${at + 1} of ${allocs.length}: ${alloc.Name}`);
      const expected = instances.filter((row) => row.AllocID === alloc.ID).length;
      const isRunning = await restartAndWait(alloc.ID, signal);
      if (isRunning && expected) await waitForChecks(alloc, services, expected, signal);
    }
    return allocs.length ? `Restarted ${job.Name}` : `${job.Name} has no running allocations`;
  };
  return (
    <Action label={label} needs="alloc-lifecycle" namespace={job.Namespace} whileRunning="cancel" confirm="Restart" ask={`Restart ${job.Name}?`} run={run}>
      <p>
        Its tasks will restart in place, one allocation at a time. Keep this page open until it finishes. Canceling skips the remaining allocations.
      </p>
    </Action>
  );
}

/** Restart the running tasks and wait until they are running again. Returns false if the allocation has ended. Throws if they fail or the signal is aborted. */
async function restartAndWait(id: string, signal: AbortSignal): Promise<boolean> {
  const where = path`/v1/allocation/${id}`;
  let { data: alloc, index } = await request<Allocation>(where, { signal });
  const before = alloc.TaskStates;
  const deadline = Date.now() + RUNNING_AGAIN_MS;
  await put(path`/v1/client/allocation/${id}/restart`, {});
  while (Date.now() < deadline) {
    ({ data: alloc, index } = await request<Allocation>(withQuery(where, { index, wait: "10s" }), { signal }));
    const state = afterRestart(before, alloc);
    if (state === "runs" || state === "gone") return state === "runs" && alloc.ClientStatus === "running";
    if (state === "failed") break;
  }
  throw new Error(`${alloc.Name} is ${alloc.ClientStatus} after the restart. The remaining allocations were skipped.`);
}

async function waitForChecks(alloc: AllocationStub, url: string, expected: number, signal: AbortSignal): Promise<void> {
  const deadline = Date.now() + RUNNING_AGAIN_MS;
  let { data, index } = await request<Registration[] | null>(url, { signal });
  while (!isServing(alloc.ID, data ?? [], expected)) {
    if (Date.now() > deadline) throw new Error(`${alloc.Name} fails its checks after the restart. The remaining allocations were skipped.`);
    ({ data, index } = await request<Registration[] | null>(withQuery(url, { index, wait: "10s" }), { signal }));
  }
}
