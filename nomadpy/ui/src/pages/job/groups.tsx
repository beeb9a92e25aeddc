/** A job's task groups: their counts, resources and scaling controls. */
import { useSignal } from "@preact/signals";
import { useEffect, useMemo } from "preact/hooks";
import { path, put, withQuery } from "../../api/client.ts";
import type { GroupSummary, Job, JobSummary, TaskGroup } from "../../api/types.ts";
import { announce } from "../../components/announce.tsx";
import { Box } from "../../components/page.tsx";
import { mebibytes, megahertz } from "../../format.ts";
import { settled } from "../../settled.ts";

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

export function Groups({ job, summary }: { job: Job; summary: JobSummary | undefined }) {
  const scalable = job.Type !== "system" && job.Type !== "sysbatch" && !job.Stop && job.Status !== "dead";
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
              {scalable && <Scale job={job} group={group} />}
              <span class="full hint">
                {tasks.map((task) => `${task.Name} (${task.Driver})`).join(", ")}; {megahertz(cpu)} and {mebibytes(memory)} per allocation
              </span>
            </li>
          );
        })}
      </ul>
    </Box>
  );
}

/** Combine rapid clicks into one request, because each change creates a job version and a deployment. */
function Scale({ job, group }: { job: Job; group: TaskGroup }) {
  const wanted = useSignal<number | undefined>(undefined);
  const count = wanted.value ?? group.Count;
  const send = async (target: number) => {
    const url = withQuery(path`/v1/job/${job.ID}/scale`, { namespace: job.Namespace });
    try {
      await put(url, { Count: target, Target: { Group: group.Name }, Message: "submitted using the web UI" });
      announce(`Scaled ${group.Name} to ${target}`);
    } catch (cause) {
      wanted.value = undefined;
      announce(`Could not scale ${group.Name}: ${cause instanceof Error ? cause.message : String(cause)}`, "bad");
    }
  };
  const changes = useMemo(() => settled(TOGETHER_MS, send), [job.ID, job.Namespace, group.Name]);
  // Send a pending change even if the user leaves the page.
  useEffect(() => changes.flush, [changes]);
  useEffect(() => {
    wanted.value = undefined;
  }, [group.Count]);
  const step = (by: number, label: string, name: string, limit: boolean) => (
    <button
      type="button"
      aria-label={name}
      disabled={limit}
      onClick={() => {
        wanted.value = count + by;
        changes.take(count + by);
      }}
    >
      {label}
    </button>
  );
  return (
    <span class="scale" role="group" aria-label={`Count of ${group.Name}`}>
      {step(-1, "−", `Scale down ${group.Name}`, count <= (group.Scaling?.Min ?? 0))}
      <output>{count}</output>
      {step(1, "+", `Scale up ${group.Name}`, count >= (group.Scaling?.Max || Infinity))}
    </span>
  );
}
