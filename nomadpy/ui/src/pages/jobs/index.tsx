/** The job list for the selected namespace. */
import { withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import type { JobStub } from "../../api/types.ts";
import { Time } from "../../components/figures.tsx";
import { Head } from "../../components/page.tsx";
import { Empty, Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { type Column, Table } from "../../components/table.tsx";
import { NO_RUNS } from "../../filter.ts";
import { stateOf } from "../../job-state.ts";
import { BASE, jobLink } from "../../router.ts";
import { EVERY, session } from "../../session.ts";

const COLUMNS: Column<JobStub>[] = [
  {
    title: "Name",
    cell: (job) => (
      <a class="strong wrap" href={jobLink(job.ID, job.Namespace)}>
        {job.Name}
      </a>
    ),
    sort: (job) => job.Name,
  },
  { title: "Status", cell: (job) => <Status status={stateOf(job)} />, sort: stateOf },
  {
    title: "Running",
    cell: (job) => job.Health && `${job.Health.Running}/${job.Health.Desired}`,
    sort: (job) => job.Health?.Running ?? 0,
    right: true,
  },
  { title: "Reason", cell: (job) => <span class="wrap">{job.Health?.Reason}</span>, minor: true },
  { title: "Type", cell: (job) => job.Type, sort: (job) => job.Type, minor: true },
  { title: "Priority", cell: (job) => job.Priority, sort: (job) => job.Priority, right: true, minor: true },
  { title: "Submitted", cell: (job) => <Time ns={job.SubmitTime} />, sort: (job) => job.SubmitTime, minor: true },
];

const NAMESPACE: Column<JobStub> = {
  title: "Namespace",
  cell: (job) => job.Namespace,
  sort: (job) => job.Namespace,
  minor: true,
};

export default function Jobs() {
  const namespace = session.namespace.value;
  const live = useLive<JobStub[]>(withQuery("/v1/jobs", { namespace, filter: NO_RUNS }), ["Job", "JobHealth", "Allocation"]);
  const columns = namespace === EVERY ? [...COLUMNS.slice(0, 1), NAMESPACE, ...COLUMNS.slice(1)] : COLUMNS;
  return (
    <>
      <Head
        title="Jobs"
        actions={
          <a class="button primary" href={`${BASE}/jobs/run`}>
            New job
          </a>
        }
      />
      <Loaded live={live}>
        {(jobs) => (
          <Table
            what="job"
            rows={jobs}
            columns={columns}
            rowKey={(job) => `${job.Namespace}/${job.ID}`}
            text={(job) => `${job.ID} ${job.Name} ${job.Type} ${job.Namespace} ${stateOf(job)}`}
            order="Name"
            empty={
              <Empty title="No jobs yet">
                <a href={`${BASE}/jobs/run`}>Create a job</a>, or run <code>nomadpy job run FILE</code>.
              </Empty>
            }
          />
        )}
      </Loaded>
    </>
  );
}
