/** The job list for the selected namespace. Its filters and sort order are kept in the URL. */
import { Boxes, Plus } from "lucide-preact";
import { useMemo } from "preact/hooks";
import { path, withQuery } from "../../api/client.ts";
import { useEvery } from "../../api/every.ts";
import { useLive } from "../../api/live.ts";
import { type Run, stateLabel } from "../../api/runs.ts";
import type { JobStub } from "../../api/types.ts";
import { Bar, Time } from "../../components/figures.tsx";
import { Head, Segments } from "../../components/page.tsx";
import { QuerySelect, selected } from "../../components/query-select.tsx";
import { Empty, Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { type Column, Table } from "../../components/table.tsx";
import { NO_RUNS } from "../../filter.ts";
import { isUnhealthy, kindOf, severity, stateOf } from "../../health.ts";
import { allows } from "../../permissions.ts";
import { BASE, jobLink, setQuery } from "../../router.ts";
import { session } from "../../session.ts";
import { Trend, TrendProvider } from "./trend.tsx";

const FILTERS: [string, string, (state: string) => boolean][] = [
  ["", "All", () => true],
  ["unhealthy", "Unhealthy", isUnhealthy],
  ["deploying", "Deploying", (state) => state === "deploying"],
  ["healthy", "Healthy", (state) => state === "healthy" || state === "succeeded"],
  ["stopped", "Stopped", (state) => state === "stopped"],
];

const COLUMNS: Column<JobStub>[] = [
  {
    title: "Name",
    cell: (job) => (
      <>
        <a class="strong wrap" href={jobLink(job.ID, job.Namespace)}>
          {job.Name}
        </a>
        {(isUnhealthy(stateOf(job)) || stateOf(job) === "deploying") && <span class="reason">{job.Health?.Reason}</span>}
      </>
    ),
    sort: (job) => job.Name,
  },
  { title: "Health", cell: (job) => <Status status={stateOf(job)} />, sort: (job) => severity(stateOf(job)) },
  { title: "Running", cell: (job) => <Running job={job} />, sort: (job) => job.Health?.Running },
  { title: "Recent CPU", cell: (job) => <Trend job={job} />, minor: true },
  { title: "Last run", cell: (job) => <LastRun job={job} />, sort: (job) => job.Health?.LastRun?.FinishTime, minor: true },
  { title: "Type", cell: kindOf, sort: kindOf, extra: true },
  { title: "Namespace", cell: (job) => job.Namespace, sort: (job) => job.Namespace, minor: true },
  { title: "Node pool", cell: (job) => job.NodePool, sort: (job) => job.NodePool, extra: true },
  { title: "Priority", cell: (job) => job.Priority, sort: (job) => job.Priority, right: true, extra: true },
  { title: "Submitted", cell: (job) => <Time ns={job.SubmitTime} />, sort: (job) => job.SubmitTime, right: true, extra: true },
];

export default function Jobs() {
  const namespace = session.namespace.value;
  const live = useLive<JobStub[]>(withQuery("/v1/jobs", { namespace, filter: NO_RUNS }), ["Job", "JobHealth", "Allocation"]);
  return (
    <>
      <Head
        title="Jobs"
        actions={
          allows("register-job") && (
            <a class="button primary" href={`${BASE}/jobs/run`}>
              <Plus />
              New job
            </a>
          )
        }
      />
      <Loaded live={live}>{(jobs) => <JobTable jobs={jobs} />}</Loaded>
    </>
  );
}

function JobTable({ jobs }: { jobs: JobStub[] }) {
  const [health, type, pool] = [selected("health"), selected("type"), selected("pool")];
  const byHealth = useMemo(() => {
    const typed = jobs.filter((job) => (!type || kindOf(job) === type) && (!pool || job.NodePool === pool));
    return new Map(FILTERS.map(([name, , test]) => [name, typed.filter((job) => test(stateOf(job)))]));
  }, [jobs, type, pool]);
  const matching = (name: string) => byHealth.get(name) ?? [];
  // Leave out the namespace and the node pool while every job is in the default one.
  const columns = useMemo(() => {
    const redundant = (title: string) =>
      (title === "Namespace" && jobs.every((job) => job.Namespace === "default")) ||
      (title === "Node pool" && jobs.every((job) => job.NodePool === "default"));
    return COLUMNS.filter(({ title }) => !redundant(title));
  }, [jobs]);
  const tools = (
    <>
      <Segments
        label="Health"
        options={FILTERS.map(([value, label]) => [value, `${label} ${matching(value).length.toLocaleString("en")}`])}
        value={health}
        choose={(value) => setQuery({ health: value, page: "" })}
      />
      <QuerySelect label="Type" name="type" all="All types" values={jobs.map(kindOf)} />
      <QuerySelect label="Node pool" name="pool" all="All node pools" values={jobs.map((job) => job.NodePool)} />
    </>
  );
  return (
    <Table
      what="job"
      inUrl
      rows={matching(health)}
      columns={columns}
      rowKey={(job) => `${job.Namespace}/${job.ID}`}
      text={(job) => `${job.ID} ${job.Name} ${kindOf(job)} ${job.Namespace} ${stateOf(job)}`}
      order="Name"
      provider={TrendProvider}
      tools={jobs.length ? tools : undefined}
      empty={
        jobs.length ? (
          <Empty certain title="No jobs match these filters" />
        ) : (
          <Empty icon={Boxes} title="No jobs yet">
            <a href={`${BASE}/jobs/run`}>Create a job</a>, or run <code>nomadpy job run FILE</code>.
          </Empty>
        )
      }
    />
  );
}

function Running({ job: { Health: health } }: { job: JobStub }) {
  if (!health?.Desired && !health?.Running) return <span class="quiet">–</span>;
  return (
    <span class="trend">
      <span>
        {health.Desired ? `${health.Running}/${health.Desired}` : health.Running}
      </span>
      <span class="extra" data-tone={health.State === "deploying" ? "progress" : isUnhealthy(health.State) ? "warning" : "good"}>
        <Bar part={health.Running / Math.max(1, health.Desired)} />
      </span>
    </span>
  );
}

const RUNS_MS = 15_000;

function LastRun({ job }: { job: JobStub }) {
  // The health of a job with warm workers records only a run that failed.
  const isUnrecorded = job.ParameterizedJob && !job.Health?.LastRun;
  const live = useLive<Run[]>(isUnrecorded ? withQuery(path`/v1/job/${job.ID}/runs`, { namespace: job.Namespace, per_page: 1 }) : null, []);
  useEvery(live, RUNS_MS);
  const latest = live.data?.[0];
  const run = job.Health?.LastRun ?? (latest && { State: stateLabel(latest.State), FinishTime: latest.FinishTime || latest.SubmitTime });
  if (!run) return <span class="quiet">–</span>;
  return (
    <span class="trend">
      <Status status={run.State} />
      <Time ns={run.FinishTime} />
    </span>
  );
}
