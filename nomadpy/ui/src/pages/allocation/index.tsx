/** An allocation: its tasks and events, logs, files, and a terminal. */
import type { ComponentType } from "preact";
import { allocationState } from "../../allocation-state.ts";
import { path, put } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { topicOf } from "../../api/topics.ts";
import type { Allocation } from "../../api/types.ts";
import { Action } from "../../components/dialog.tsx";
import { Checkbox } from "../../components/field.tsx";
import { Time } from "../../components/figures.tsx";
import { Head, Tabs } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { shortId } from "../../format.ts";
import { allows } from "../../permissions.ts";
import { allocationLink, BASE, currentQuery, jobLink, nodeLink, setQuery, type PageProps } from "../../router.ts";
import { Files } from "./files.tsx";
import { Logs } from "./logs.tsx";
import { Overview } from "./overview.tsx";
import { Terminal } from "./terminal.tsx";
import type { AllocationPartProps } from "./props.ts";

const PARTS: [string, string, ComponentType<AllocationPartProps>][] = [
  ["", "Overview", Overview],
  ["logs", "Logs", Logs],
  ["fs", "Files", Files],
  ["exec", "Terminal", Terminal],
];

export default function AllocationPage({ params }: PageProps) {
  const id = params["id"] ?? "";
  const live = useLive<Allocation>(path`/v1/allocation/${id}`, [topicOf("Allocation", id)]);
  const said = params["part"] ?? "";
  const [part, , Part] = PARTS.find(([name]) => name === said) ?? PARTS[0]!;
  const alloc = live.data;
  const tasks = Object.keys(alloc?.TaskStates ?? alloc?.AllocatedResources?.Tasks ?? {}).sort(mainFirst(alloc));
  // Nomad's links have a task name where we have a tab.
  const wanted = currentQuery.value.get("task") ?? said;
  const task = tasks.includes(wanted) ? wanted : (tasks[0] ?? "");
  const base = allocationLink(id);
  const query = task ? `?task=${encodeURIComponent(task)}` : "";
  const tabs = PARTS.filter(([name]) => name !== "exec" || allows("alloc-exec", alloc?.Namespace)).map(([name, label]): [string, string] => [(name ? `${base}/${name}` : base) + query, label]);
  return (
    <>
      <Head
        title={alloc?.Name ?? shortId(id)}
        above={alloc ? [jobLink(alloc.JobID, alloc.Namespace), alloc.JobID] : [`${BASE}/jobs`, "Jobs"]}
        actions={alloc && <Actions alloc={alloc} />}
      >
        {alloc && <Summary alloc={alloc} />}
      </Head>
      <Tabs tabs={tabs} current={(part ? `${base}/${part}` : base) + query} />
      <Loaded live={live}>
        {(found) => (
          <>
            {part !== "" && part !== "fs" && tasks.length > 1 && <TaskChoice tasks={tasks} task={task} />}
            <Part alloc={found} task={task} />
          </>
        )}
      </Loaded>
    </>
  );
}

/** List lifecycle tasks after the main ones. */
function mainFirst(alloc: Allocation | undefined): (a: string, b: string) => number {
  const group = alloc?.Job?.TaskGroups?.find((one) => one.Name === alloc.TaskGroup);
  const lifecycle = new Set((group?.Tasks ?? []).filter((task) => task.Lifecycle).map((task) => task.Name));
  return (a, b) => Number(lifecycle.has(a)) - Number(lifecycle.has(b)) || a.localeCompare(b);
}

function Summary({ alloc }: { alloc: Allocation }) {
  const state = allocationState(alloc);
  return (
    <>
      <Status status={state.word} tone={state.tone} />
      <code title={alloc.ID}>{shortId(alloc.ID)}</code>
      <span>
        on <a href={nodeLink(alloc.NodeID)}>{alloc.NodeName}</a>
      </span>
      {alloc.Job && <span>version {alloc.Job.Version}</span>}
      <span>
        placed <Time ns={alloc.CreateTime} />
      </span>
      {alloc.NextAllocation && <a href={allocationLink(alloc.NextAllocation)}>replaced by {shortId(alloc.NextAllocation)}</a>}
    </>
  );
}

function TaskChoice({ tasks, task }: { tasks: string[]; task: string }) {
  return (
    <div class="table-tools" role="group" aria-label="Task">
      {tasks.map((name) => (
        <button key={name} type="button" aria-pressed={name === task} onClick={() => setQuery({ task: name })}>
          {name}
        </button>
      ))}
    </div>
  );
}

function Actions({ alloc }: { alloc: Allocation }) {
  if (alloc.DesiredStatus !== "run" || !["running", "pending"].includes(alloc.ClientStatus)) return null;
  return (
    <>
      <Action
        form="allocation-restart"
        label="Restart"
        needs="alloc-lifecycle"
        namespace={alloc.Namespace}
        ask={`Restart the tasks in ${alloc.Name}?`}
        initial={{ all: false }}
        run={async ({ all }) => {
          await put(path`/v1/client/allocation/${alloc.ID}/restart`, { AllTasks: all });
          return `Restarting ${alloc.Name}`;
        }}
      >
        {({ all }) => <Checkbox label="Include tasks that have exited" value={all} />}
      </Action>
      <Action
        label="Replace"
        needs="alloc-lifecycle"
        namespace={alloc.Namespace}
        danger
        ask={`Stop ${alloc.Name}?`}
        run={async () => {
          await put(path`/v1/allocation/${alloc.ID}/stop`);
          return `Stopping ${alloc.Name}`;
        }}
      >
        <p>A new allocation will replace it, possibly on another node.</p>
      </Action>
    </>
  );
}
