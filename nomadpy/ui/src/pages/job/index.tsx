/** The job page. Its URL uses Nomad's NAME@NAMESPACE form. */
import type { ComponentType } from "preact";
import { path, withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { topicOf } from "../../api/topics.ts";
import type { Job, JobHealth, JobSummary } from "../../api/types.ts";
import { Time } from "../../components/figures.tsx";
import { Head, Tabs } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { FRAMEWORK } from "../../filter.ts";
import { kindOf } from "../../health.ts";
import { jobOf } from "../../match.ts";
import { BASE, jobLink, to, type PageProps } from "../../router.ts";
import { namespaceOr } from "../../session.ts";
import { JobActions } from "./actions.tsx";
import { Allocations } from "./allocations.tsx";
import { Definition } from "./definition.tsx";
import { History } from "./history.tsx";
import { Logs } from "./logs.tsx";
import { Overview } from "./overview.tsx";
import { Placement } from "./placement.tsx";
import { Versions } from "./versions.tsx";
import type { JobPartProps } from "./props.ts";

const PARTS: [string, string, ComponentType<JobPartProps>][] = [
  ["", "Overview", Overview],
  ["logs", "Logs", Logs],
  ["allocations", "Allocations", Allocations],
  ["placement", "Placement", Placement],
  ["versions", "Releases", Versions],
  ["history", "History", History],
  ["definition", "Definition", Definition],
];

export default function JobPage({ params }: PageProps) {
  const { id, namespace: given, part: wanted } = jobOf(params);
  const namespace = namespaceOr(given);
  const own = topicOf("Job", id);
  const live = useLive<Job>(withQuery(path`/v1/job/${id}`, { namespace }), [own]);
  const summary = useLive<JobSummary>(withQuery(path`/v1/job/${id}/summary`, { namespace }), [
    own,
    topicOf("Allocation", id),
    topicOf("Evaluation", id),
  ]);
  const health = useLive<JobHealth>(withQuery(path`/v1/job/${id}/health`, { namespace }), [
    own,
    ...["JobHealth", "Allocation", "Deployment"].map((topic) => topicOf(topic, id)),
  ]);
  const [part, , Part] = PARTS.find(([name]) => name === wanted) ?? PARTS[0]!;
  const base = jobLink(id, namespace);
  const tabs = PARTS.map(([name, label]): [string, string] => [name ? `${base}/${name}` : base, label]);
  return (
    <>
      <Head
        title={live.data?.Name ?? id}
        above={live.data?.ParentID && !live.data.ParentID.startsWith(FRAMEWORK) ? [jobLink(live.data.ParentID, namespace), live.data.ParentID] : [`${BASE}/jobs`, "Jobs"]}
        actions={live.data && live.error?.status !== 404 && <JobActions job={live.data} />}
      >
        {live.data && (
          <>
            {health.data && <Status status={health.data.State} />}
            <span>{kindOf({ ...live.data, Periodic: Boolean(live.data.Periodic), ParameterizedJob: Boolean(live.data.ParameterizedJob) && !live.data.Dispatched })}</span>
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
      <Loaded live={live}>{(job) => <Part job={job} summary={summary} health={health} />}</Loaded>
    </>
  );
}
