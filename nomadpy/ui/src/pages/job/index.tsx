/** The job page. Its URL uses Nomad's NAME@NAMESPACE form. */
import type { ComponentType } from "preact";
import { path, withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { topicOf } from "../../api/topics.ts";
import type { Job, JobSummary } from "../../api/types.ts";
import { Time } from "../../components/figures.tsx";
import { Head, Tabs } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { FRAMEWORK } from "../../filter.ts";
import { jobState } from "../../job-state.ts";
import { jobOf } from "../../match.ts";
import { BASE, jobLink, to, type PageProps } from "../../router.ts";
import { EVERY, session } from "../../session.ts";
import { JobActions } from "./actions.tsx";
import { Allocations } from "./allocations.tsx";
import { Definition } from "./definition.tsx";
import { Overview } from "./overview.tsx";
import { Placement } from "./placement.tsx";
import { Versions } from "./versions.tsx";
import type { JobPartProps } from "./props.ts";

const PARTS: [string, string, ComponentType<JobPartProps>][] = [
  ["", "Overview", Overview],
  ["allocations", "Allocations", Allocations],
  ["placement", "Placement", Placement],
  ["versions", "Versions", Versions],
  ["definition", "Definition", Definition],
];

export default function JobPage({ params }: PageProps) {
  const { id, namespace: said, part: wanted } = jobOf(params);
  const chosen = session.namespace.value;
  const namespace = said || (chosen === EVERY ? "default" : chosen);
  const own = topicOf("Job", id);
  const live = useLive<Job>(withQuery(path`/v1/job/${id}`, { namespace }), [own]);
  const summary = useLive<JobSummary>(withQuery(path`/v1/job/${id}/summary`, { namespace }), [
    own,
    topicOf("Allocation", id),
    topicOf("Evaluation", id),
  ]);
  const [part, , Part] = PARTS.find(([name]) => name === wanted) ?? PARTS[0]!;
  const base = jobLink(id, namespace);
  const tabs = PARTS.map(([name, label]): [string, string] => [name ? `${base}/${name}` : base, label]);
  return (
    <>
      <Head
        title={live.data?.Name ?? id}
        above={live.data?.ParentID && !live.data.ParentID.startsWith(FRAMEWORK) ? [jobLink(live.data.ParentID, namespace), live.data.ParentID] : [`${BASE}/jobs`, "Jobs"]}
        actions={live.data && <JobActions job={live.data} />}
      >
        {live.data && (
          <>
            <JobStatus job={live.data} summary={summary.data} />
            <span>{live.data.Type}</span>
            <span>
              namespace <a href={to`/jobs`}>{live.data.Namespace}</a>
            </span>
            <span>version {live.data.Version}</span>
            <span>
              submitted <Time ns={live.data.SubmitTime} />
            </span>
          </>
        )}
      </Head>
      <Tabs tabs={tabs} current={part ? `${base}/${part}` : base} />
      <Loaded live={live}>{(job) => <Part job={job} summary={summary} />}</Loaded>
    </>
  );
}

function JobStatus({ job, summary }: { job: Job; summary: JobSummary | undefined }) {
  const state = jobState({
    ...job,
    Periodic: Boolean(job.Periodic),
    ParameterizedJob: Boolean(job.ParameterizedJob) && !job.Dispatched,
    JobSummary: summary ?? null,
  });
  return <Status status={state.word} tone={state.tone} />;
}
