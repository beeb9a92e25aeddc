/** A job's current state: its health, deployment, usage, services, and allocations or runs. */
import { isCurrent } from "../../allocation-state.ts";
import { path, withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { topicOf } from "../../api/topics.ts";
import type { AllocationStub, Deployment, Job } from "../../api/types.ts";
import { AllocationTable } from "../../components/allocation-table.tsx";
import { Box, Facts } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { UsageCharts } from "../../components/usage-history.tsx";
import { isActive } from "../../deployment-state.ts";
import { where } from "../../filter.ts";
import { BASE, jobLink } from "../../router.ts";
import { isWebAddress } from "../../web-address.ts";
import { Children } from "./children.tsx";
import { DeploymentBox } from "./deployment.tsx";
import { Groups } from "./groups.tsx";
import { HealthBanner } from "./health-banner.tsx";
import { Runs } from "./runs.tsx";
import type { JobPartProps } from "./props.ts";
import { Services } from "./services.tsx";
import { Summary } from "./summary.tsx";
import "./job.css";

const MAX_ALLOCATIONS = 500;

export function Overview({ job, summary, health }: JobPartProps) {
  const { ID: id, Namespace: namespace } = job;
  const deployments = useLive<Deployment[] | null>(withQuery(path`/v1/job/${id}/deployments`, { namespace }), [topicOf("Deployment", id)]);
  // Only this route says what the deployment is waiting for.
  const latest = useLive<Deployment | null>(withQuery(path`/v1/job/${id}/deployment`, { namespace }), [topicOf("Deployment", id)]).data;
  const deployment = latest?.JobVersion === job.Version ? latest : undefined;
  const markers = deployments.data?.map((one) => ({ time: one.CreateTime / 1e9, label: `v${one.JobVersion}` }));
  // Completed allocations are a batch job's result, but only history for a service.
  const past = job.Type.includes("batch") ? ["complete"] : [];
  const filter = where({ JobID: id, ClientStatus: ["running", "pending", "failed", "lost", "unknown", ...past] });
  const query = { namespace, filter, task_states: false, reverse: true, per_page: MAX_ALLOCATIONS };
  const allocs = useLive<AllocationStub[]>(withQuery("/v1/allocations", query), [topicOf("Allocation", id)]);
  const current = allocs.data?.filter(isCurrent) ?? [];
  const isParent = job.Periodic !== null || (job.ParameterizedJob !== null && !job.Dispatched);
  return (
    <>
      <Summary job={job} />
      {health.data && <HealthBanner job={job} health={health.data} deployment={deployment} />}
      {health.error && <p class="stale">The job's health is unavailable: {health.error.message}</p>}
      {deployment && allocs.data && (isActive(deployment) || deployment.Status === "failed") && <DeploymentBox deployment={deployment} allocs={current} />}
      {job.Type.endsWith("batch") && (isParent || !job.ParentID) && <Runs job={job} fallback={isParent && <Children job={job} lastRun={health.data?.LastRun} />} />}
      {/* A run's usage is recorded under its parent. */}
      {!job.ParentID && <UsageCharts query={{ by: "job", namespace, job: id }} markers={markers} />}
      {!isParent && (
        <Box title="Allocations" tools={<a href={`${jobLink(id, namespace)}/allocations`}>Show past allocations</a>}>
          <Loaded live={allocs}>{() => <AllocationTable allocs={current} pageRows={10} />}</Loaded>
          {allocs.nextToken && <p class="hint">Only the newest {MAX_ALLOCATIONS} are included.</p>}
        </Box>
      )}
      <div class="columns">
        {!isParent && <Services job={job} />}
        {!isParent && <Groups job={job} summary={summary.data} isDeploying={Boolean(deployment && isActive(deployment))} />}
        <Details job={job} />
      </div>
    </>
  );
}

function Details({ job }: { job: Job }) {
  const links = (job.UI?.Links ?? []).filter((link) => isWebAddress(link.URL));
  return (
    <Box title="Job details">
      {job.UI?.Description && <p class="lines after-text">{job.UI.Description}</p>}
      {links.length > 0 && (
        <p class="facts after-text">
          {links.map((link) => (
            <a key={link.URL} href={link.URL} target="_blank" rel="noopener noreferrer">
              {link.Label || link.URL}
            </a>
          ))}
        </p>
      )}
      <Facts
        facts={[
          ["Node pool", job.NodePool],
          ["Datacenters", (job.Datacenters ?? []).join(", ")],
          ["Priority", job.Priority],
          ["Schedule", schedule(job)],
          ["Variables", <a href={withQuery(`${BASE}/variables`, { path: `nomad/jobs/${job.ParentID || job.ID}` })}>Browse</a>],
          ...Object.entries(job.Meta ?? {}).map(([name, value]): [string, string] => [`meta ${name}`, value]),
        ]}
      />
    </Box>
  );
}

function schedule(job: Job): string {
  if (!job.Periodic) return "";
  const times = job.Periodic.Specs?.join(", ") || job.Periodic.Spec;
  return `${times} (${job.Periodic.TimeZone || "UTC"})`;
}
