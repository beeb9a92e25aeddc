/** A job's task groups: their counts, resources and scaling controls. */
import { useSignal } from "@preact/signals";
import { useEffect, useMemo } from "preact/hooks";
import { path, put, withQuery } from "../../api/client.ts";
import type { GroupSummary, Job, JobSummary, TaskGroup } from "../../api/types.ts";
import { announce } from "../../components/announce.tsx";
import { Action } from "../../components/dialog.tsx";
import { Field } from "../../components/field.tsx";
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
  const scalable = job.Type !== "system" && job.Type !== "sysbatch" && !job.Stop && (job.Status !== "dead" || job.Type === "service");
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
  const typed = useSignal("");
  const [min, max] = [group.Scaling?.Min ?? 0, group.Scaling?.Max || Infinity];
  const scale = async (target: number) => {
    const url = withQuery(path`/v1/job/${job.ID}/scale`, { namespace: job.Namespace });
    await put(url, { Count: target, Target: { Group: group.Name }, Message: "submitted using the web UI" });
    announce(`Scaled ${group.Name} to ${target}`);
  };
  const send = (target: number) =>
    scale(target).catch((cause: Error) => {
      wanted.value = undefined;
      announce(`Could not scale ${group.Name}: ${cause.message}`, "bad");
    });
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
  const setCount = async (text: string) => {
    if (!/^\d{1,9}$/.test(text)) throw new Error("Enter a whole number, such as 3.");
    changes.cancel();
    wanted.value = undefined;
    await scale(Number(text));
  };
  const warning = <p>This stops every allocation of {group.Name}. It serves no requests until you scale it up again.</p>;
  const stops = /^0+$/.test(typed.value);
  return (
    <span class="scale" role="group" aria-label={`Count of ${group.Name}`}>
      {count === 1 && min === 0 ? (
        <Action label="−" name={`Scale down ${group.Name}`} danger ask={`Scale ${group.Name} to 0?`} confirm="Stop all" run={() => setCount("0")}>
          {warning}
        </Action>
      ) : (
        step(-1, "−", `Scale down ${group.Name}`, count <= min)
      )}
      <output>{count}</output>
      {step(1, "+", `Scale up ${group.Name}`, count >= max)}
      <Action
        label="Set count"
        name={`Set count of ${group.Name}`}
        ask={`Scale ${group.Name}`}
        confirm={stops ? "Stop all" : "Scale"}
        load={async () => (typed.value = String(count))}
        run={() => setCount(typed.value)}
      >
        <div class="form">
          <Field label="Count" type="number" value={typed} required hint={max < Infinity && `Its scaling policy allows ${min} to ${max}.`} />
          {stops && warning}
        </div>
      </Action>
    </span>
  );
}
