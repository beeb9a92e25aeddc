/** A job's task groups: their counts, resources and scaling controls. */
import { useSignal } from "@preact/signals";
import { useEffect, useMemo } from "preact/hooks";
import { type ApiError, get, path, put, withQuery } from "../../api/client.ts";
import type { GroupSummary, Job, JobSummary, TaskGroup } from "../../api/types.ts";
import { announce } from "../../components/announce.tsx";
import { Action } from "../../components/dialog.tsx";
import { Field } from "../../components/field.tsx";
import { Box } from "../../components/page.tsx";
import { mebibytes, megahertz } from "../../format.ts";
import { allows } from "../../permissions.ts";
import { settled } from "../../settled.ts";
import { isWorkerPool } from "./props.ts";

const TOGETHER_MS = 600;
const COUNTS: [keyof GroupSummary, string][] = [
  ["Running", "running"],
  ["Starting", "starting"],
  ["Queued", "not placed"],
  ["Failed", "failed"],
  ["Lost", "lost"],
  ["Unknown", "unknown"],
  ["Complete", "complete"],
];

export function Groups({ job, summary, isDeploying }: { job: Job; summary: JobSummary | undefined; isDeploying: boolean }) {
  const scalable = allows("scale-job", job.Namespace) && !isWorkerPool(job) && job.Type !== "system" && job.Type !== "sysbatch" && !job.Stop && (job.Status !== "dead" || job.Type === "service");
  return (
    <Box title="Task groups">
      <ul class="rows">
        {(job.TaskGroups ?? []).map((group) => {
          const tasks = group.Tasks ?? [];
          const own = summary?.Summary?.[group.Name];
          const counts = COUNTS.filter(([name]) => own?.[name]).map(([name, word]) => `${own?.[name]} ${word}`);
          const cpu = tasks.reduce((sum, task) => sum + (task.Resources?.CPU ?? 0), 0);
          const memory = tasks.reduce((sum, task) => sum + (task.Resources?.MemoryMB ?? 0), 0);
          return (
            <li key={group.Name}>
              <h3>{group.Name}</h3>
              <span class="grow quiet">{counts.join(", ") || "no allocations"}</span>
              {scalable && <Scale job={job} group={group} isDeploying={isDeploying} />}
              <span class="full hint">
                {tasks.map((task) => `${task.Name} (${task.Driver})`).join(", ")}; {megahertz(cpu)} and {mebibytes(memory)} per allocation
              </span>
            </li>
          );
        })}
      </ul>
      {scalable && isDeploying && <p class="hint">Counts cannot change until the deployment ends.</p>}
    </Box>
  );
}

export interface Counted {
  Count: number;
  JobModifyIndex: number;
}

/** Read a group's count. Without a name, it is the job's first group. */
export async function readCount(job: Pick<Job, "ID" | "Namespace">, name: string | undefined, signal: AbortSignal): Promise<Counted> {
  const { TaskGroups, JobModifyIndex } = await get<Job>(withQuery(path`/v1/job/${job.ID}`, { namespace: job.Namespace }), { signal });
  const group = TaskGroups?.find(({ Name }) => name === undefined || Name === name);
  if (!group) throw new Error(`The job no longer has the group ${name}.`);
  return { Count: group.Count, JobModifyIndex };
}

/** Combine rapid clicks into one request, because each change creates a job version and a deployment. */
function Scale({ job, group, isDeploying }: { job: Job; group: TaskGroup; isDeploying: boolean }) {
  const wanted = useSignal<number | undefined>(undefined);
  const count = wanted.value ?? group.Count;
  const [min, max] = [group.Scaling?.Min ?? 0, group.Scaling?.Max || Infinity];
  const scale = async ({ Count, JobModifyIndex }: Counted) => {
    const url = withQuery(path`/v1/job/${job.ID}/scale`, { namespace: job.Namespace });
    await put(url, { Count, JobModifyIndex, Target: { Group: group.Name }, Message: "submitted using the web UI" });
    return `Scaled ${group.Name} to ${Count}`;
  };
  const send = (target: Counted) =>
    scale(target).then(announce, (cause: ApiError) => {
      wanted.value = undefined;
      announce(`Could not scale ${group.Name}: ${cause.isConflict ? "the job has just changed. Check its count, and try again." : cause.message}`, "bad");
    });
  const changes = useMemo(() => settled(TOGETHER_MS, send), []);
  // Send a pending change even if the user leaves the page.
  useEffect(() => changes.flush, []);
  useEffect(() => {
    wanted.value = undefined;
  }, [group.Count]);
  const step = (by: number, label: string, name: string, limit: boolean) => (
    <button
      type="button"
      aria-label={name}
      disabled={limit || isDeploying}
      onClick={() => {
        wanted.value = count + by;
        changes.take({ Count: count + by, JobModifyIndex: job.JobModifyIndex });
      }}
    >
      {label}
    </button>
  );
  const warning = <p>This stops every allocation of {group.Name}. It serves no requests until you scale it up again.</p>;
  const action = {
    needs: "scale-job",
    namespace: job.Namespace,
    disabled: isDeploying,
    load: (signal: AbortSignal) => {
      changes.cancel();
      wanted.value = undefined;
      return readCount(job, group.Name, signal);
    },
  } as const;
  const isZero = (text: string) => /^0+$/.test(text);
  return (
    <span class="scale" role="group" aria-label={`Count of ${group.Name}`}>
      {count === 1 && min === 0 ? (
        <Action {...action} label="−" name={`Scale down ${group.Name}`} danger ask={`Scale ${group.Name} to 0?`} confirm="Stop all" run={(_values, current) => scale({ ...current, Count: 0 })}>
          {warning}
        </Action>
      ) : (
        step(-1, "−", `Scale down ${group.Name}`, count <= min)
      )}
      <output>{count}</output>
      {step(1, "+", `Scale up ${group.Name}`, count >= max)}
      <Action
        {...action}
        form="job-scale"
        label="Set count"
        name={`Set count of ${group.Name}`}
        ask={`Scale ${group.Name} in ${job.Name}`}
        initial={({ Count }: Counted) => ({ typed: String(Count) })}
        confirm={({ typed }) => (isZero(typed) ? "Stop all" : "Scale")}
        run={({ typed }, current) => scale({ ...current, Count: Number(typed) })}
      >
        {({ typed }) => (
          <>
            <Field label="Count" type="number" value={typed} required hint={max < Infinity && `Its scaling policy allows ${min} to ${max}.`} />
            {isZero(typed.value) && warning}
          </>
        )}
      </Action>
    </span>
  );
}
