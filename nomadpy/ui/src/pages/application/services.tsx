/** An application's services: their actions, and the tabs for one service's logs and shell. */
import { useSignal } from "@preact/signals";
import { path, put, withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { OPERATION_MS, operation, type Printed } from "../../api/operations.ts";
import { topicOf } from "../../api/topics.ts";
import type { Allocation, AllocationStub, JobStub } from "../../api/types.ts";
import { announce } from "../../components/announce.tsx";
import { Action } from "../../components/dialog.tsx";
import { Field } from "../../components/field.tsx";
import type { Attempt } from "../../components/form.tsx";
import { Segments } from "../../components/page.tsx";
import { Empty, Loaded } from "../../components/states.tsx";
import { currentQuery, setQuery } from "../../router.ts";
import { DownloadFile } from "../allocation/download.tsx";
import { Terminal } from "../allocation/terminal.tsx";
import { Restart, RunNow } from "../job/actions.tsx";
import { type Counted, readCount } from "../job/groups.tsx";
import { Logs } from "../job/logs.tsx";
import { defaultService } from "./default-service.ts";

export const serviceName = (stack: string, jobId: string): string => (jobId.startsWith(`${stack}-`) ? jobId.slice(stack.length + 1) : jobId);

export function ServiceActions({ stack, job }: { stack: string; job: JobStub }) {
  const name = serviceName(stack, job.ID);
  const scale = async ({ typed }: { typed: string }, { Count }: Counted, { consent }: Attempt) => {
    const body = { Counts: { [job.ID]: Number(typed) }, PreviousCounts: { [job.ID]: Count }, Consent: consent };
    const { Warnings: warnings } = await put<Printed>(operation("stack-scale", stack, job.Namespace), body, { waitMs: OPERATION_MS });
    if (warnings) announce(warnings, "note");
    return `Scaling ${name} to ${typed}`;
  };
  if (job.Stop) return null;
  if (job.Periodic) return <RunNow exclusive job={{ ...job, Name: name }} />;
  return (
    <>
      {job.Status === "running" && <Restart job={{ ...job, Name: name }} />}
      {job.Type === "service" && (
        <Action
          form="application-scale"
          label="Scale"
          name={`Scale ${name}`}
          needs="scale-job"
          namespace={job.Namespace}
          ask={`Scale ${name} in ${stack}`}
          load={(signal) => readCount(job, undefined, signal)}
          initial={({ Count }) => ({ typed: String(Count) })}
          run={scale}
        >
          {({ typed }) => <Field label="Instances" type="number" required value={typed} hint="Deployments keep this count until the one in the Compose file changes." />}
        </Action>
      )}
    </>
  );
}

export function ServiceTab({ stack, jobs, part }: { stack: string; jobs: JobStub[]; part: string }) {
  // Chosen once, so that a change of status does not close an open shell.
  const initial = useSignal(defaultService(jobs)?.ID);
  const job = jobs.find((row) => row.ID === currentQuery.value.get("service")) ?? jobs.find((row) => row.ID === initial.value) ?? jobs[0];
  if (!job) return <Empty title="No services">Check the application's name and namespace.</Empty>;
  return (
    <>
      <div class="table-tools">
        <Segments label="Service" options={jobs.map((row) => [row.ID, serviceName(stack, row.ID)])} value={job.ID} choose={(service) => setQuery({ service, task: "" })} />
      </div>
      {part === "logs" ? <Logs key={job.ID} job={{ ...job, TaskGroups: [] }} /> : <ServiceShell key={job.ID} job={job} name={serviceName(stack, job.ID)} />}
    </>
  );
}

function ServiceShell({ job, name }: { job: JobStub; name: string }) {
  const live = useLive<(AllocationStub & Pick<Allocation, "TaskStates">)[]>(withQuery(path`/v1/job/${job.ID}/allocations`, { namespace: job.Namespace }), [topicOf("Allocation", job.ID)]);
  const chosen = useSignal("");
  const instances = (live.data ?? [])
    .filter((alloc) => alloc.ClientStatus === "running" && alloc.DesiredStatus === "run")
    .sort((a, b) => a.CreateTime - b.CreateTime)
    .flatMap((alloc) => Object.keys(alloc.TaskStates ?? {}).map((task) => ({ alloc, task, key: `${alloc.ID}/${task}` })));
  const shown = instances.find(({ key }) => key === chosen.value) ?? instances.find(({ task }) => task === name) ?? instances[0];
  if (!shown) return <Loaded live={live}>{() => <Empty certain title={`${name} is not running`}>Its logs may show why.</Empty>}</Loaded>;
  return (
    <>
      <div class="table-tools">
        <select aria-label="Instance" value={shown.key} onChange={(event) => (chosen.value = event.currentTarget.value)}>
          {instances.map(({ alloc, task, key }) => (
            <option key={key} value={key}>{`${task}${alloc.Name.slice(alloc.Name.lastIndexOf("["))} on ${alloc.NodeName}`}</option>
          ))}
        </select>
        <DownloadFile namespace={job.Namespace} id={shown.alloc.ID} task={shown.task} />
      </div>
      <Terminal key={shown.key} alloc={shown.alloc} task={shown.task} />
    </>
  );
}
