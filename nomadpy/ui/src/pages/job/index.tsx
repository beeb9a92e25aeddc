/** The job page. Its URL uses Nomad's NAME@NAMESPACE form. */
import type { ComponentType } from "preact";
import { path, withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { topicOf } from "../../api/topics.ts";
import type { Job, JobHealth, JobSummary } from "../../api/types.ts";
import { Time } from "../../components/figures.tsx";
import { Head, Tabs } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { Mark, Status } from "../../components/status.tsx";
import { FRAMEWORK } from "../../filter.ts";
import { jobOf } from "../../match.ts";
import { allocationLink, BASE, jobLink, to, type PageProps } from "../../router.ts";
import { EVERY, session } from "../../session.ts";
import { toneOf } from "../../status.ts";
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
  const health = useLive<JobHealth>(withQuery(path`/v1/job/${id}/health`, { namespace }), [
    own,
    topicOf("JobHealth", id),
    topicOf("Allocation", id),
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
            {health.data && <Status status={health.data.State} />}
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
      {live.data && health.data && <Problem health={health.data} namespace={namespace} />}
      <Tabs tabs={tabs} current={part ? `${base}/${part}` : base} />
      <Loaded live={live}>{(job) => <Part job={job} summary={summary} />}</Loaded>
    </>
  );
}

function Problem({ health, namespace }: { health: JobHealth; namespace: string }) {
  const tone = toneOf(health.State);
  if (tone !== "bad" && tone !== "warning") return null;
  // A finished run's allocation is garbage collected, but its result is kept.
  const run = health.Reason.startsWith("last run") ? health.LastRun : null;
  return (
    <p class="notice">
      <Mark tone={tone} />
      <span class="wrap">
        {health.Reason} (<Time ns={run?.FinishTime ?? health.Since} />){" "}
        {run ? <a href={jobLink(run.JobID, namespace)}>View run</a> : health.AllocID && <a href={allocationLink(health.AllocID)}>View allocation</a>}
      </span>
    </p>
  );
}
