/** The overview page: problems and their causes, active deployments, capacity and recent changes. */
import { Boxes, CircleCheck, Container, Cpu, Server } from "lucide-preact";
import { withQuery } from "../../api/client.ts";
import { useEvery } from "../../api/every.ts";
import { type Live, useLive } from "../../api/live.ts";
import type { AllocationStub, Deployment, JobStub } from "../../api/types.ts";
import { now } from "../../clock.ts";
import { Bar, Time } from "../../components/figures.tsx";
import { Box, Head, Tile } from "../../components/page.tsx";
import { Empty, Loaded } from "../../components/states.tsx";
import { Mark, Status } from "../../components/status.tsx";
import { isActive, progressOf } from "../../deployment-state.ts";
import { NO_RUNS, where } from "../../filter.ts";
import { plural, sentence, withShortIds } from "../../format.ts";
import { isUnhealthy, stateOf } from "../../health.ts";
import { allocationLink, BASE, jobLink, nodeLink } from "../../router.ts";
import { session } from "../../session.ts";
import type { Alert } from "../alerts/alert.ts";
import { FaultNotice } from "../faults/notice.tsx";
import { CapacityBox } from "./capacity.tsx";
import { attention, lately, type News, type NodeStub, type ServerHealth } from "./news.ts";

const MAX_PROBLEMS = 12;
const MAX_CHANGES = 10;
const HEALTH_MS = 15_000;

export default function Overview() {
  const namespace = session.namespace.value;
  const jobs = useLive<JobStub[]>(withQuery("/v1/jobs", { namespace, filter: NO_RUNS }), ["Job", "JobHealth", "Allocation"]);
  const newest = { namespace, reverse: true, per_page: 100 };
  const deployments = useLive<Deployment[]>(withQuery("/v1/deployments", newest), ["Deployment"]);
  const failed = useLive<AllocationStub[]>(
    withQuery("/v1/allocations", { ...newest, task_states: false, filter: where({ ClientStatus: ["failed", "lost"] }) }),
    ["Allocation"],
  );
  const nodes = useLive<NodeStub[]>("/v1/nodes", ["Node"]);
  const servers = withUnhealthy(useLive<ServerHealth>("/v1/operator/autopilot/health", []));
  useEvery(servers, HEALTH_MS);
  const alerts = useLive<Alert[]>(withQuery("/v1/alerts", { namespace }), ["Alert"]);
  const unchecked = Object.entries({ alerts, deployments, nodes, servers }).filter(([, live]) => live.error);
  return (
    <>
      <Head title="Overview" />
      <FaultNotice />
      <Loaded live={jobs}>
        {(found) => {
          const problems = attention(found, deployments.data ?? [], nodes.data, servers.data, alerts.data);
          const changes = lately(found, deployments.data ?? [], failed.data ?? [], now.value * 1e6);
          return (
            <>
              <Box title="Needs attention">
                {problems.length ? <Entries entries={problems} limit={MAX_PROBLEMS} /> : <NoProblems jobs={found.length} />}
                {unchecked.map(([name, live]) => (
                  <p key={name} class="hint">
                    Could not check {name}: {live.error?.message}
                  </p>
                ))}
              </Box>
              <Totals jobs={found} nodes={nodes.data} servers={servers.data} />
              <div class="columns wide">
                <div>
                  {found.length > 0 && (
                    <Box title="Active deployments">
                      <Loaded live={deployments}>{(all) => <Deployments deployments={all.filter(isActive)} />}</Loaded>
                    </Box>
                  )}
                  <CapacityBox />
                </div>
                {found.length > 0 && (
                  <Box title="Recent changes">
                    {changes.length ? <Entries entries={changes} limit={MAX_CHANGES} /> : <p class="quiet">Nothing changed in the last hour.</p>}
                  </Box>
                )}
              </div>
            </>
          );
        }}
      </Loaded>
    </>
  );
}

/** If a server is unhealthy, the route returns an error whose body is the health report. */
function withUnhealthy(live: Live<ServerHealth>): Live<ServerHealth> {
  return live.error?.status === 429 ? { ...live, error: undefined, data: JSON.parse(live.error.message) as ServerHealth } : live;
}

function NoProblems({ jobs }: { jobs: number }) {
  if (!jobs) {
    return (
      <Empty icon={Boxes} title="No jobs yet">
        <a href={`${BASE}/jobs/run`}>Run your first job</a>
      </Empty>
    );
  }
  return (
    <p class="all-clear">
      <CircleCheck />
      No problems found in {plural(jobs, "job")}.
    </p>
  );
}

function Totals({ jobs, nodes, servers }: { jobs: JobStub[]; nodes: NodeStub[] | undefined; servers: ServerHealth | undefined }) {
  const unhealthy = jobs.filter((job) => isUnhealthy(stateOf(job))).length;
  const services = jobs.filter((job) => !job.Periodic && !job.ParameterizedJob);
  const sum = (name: "Running" | "Desired") => services.reduce((sum, job) => sum + (job.Health?.[name] ?? 0), 0).toLocaleString("en");
  const peers = servers?.Servers ?? [];
  return (
    <div class="tiles">
      {jobs.length > 0 && (
        <>
          <Tile label="Jobs" icon={Boxes} value={jobs.length.toLocaleString("en")} href={`${BASE}/jobs${unhealthy ? "?health=unhealthy" : ""}`}>
            {unhealthy ? <span class="bad">{unhealthy} unhealthy</span> : "none unhealthy"}
          </Tile>
          <Tile label="Allocations" icon={Container} value={sum("Running")} href={`${BASE}/topology`}>
            running, of {sum("Desired")} desired
          </Tile>
        </>
      )}
      {nodes && (
        <Tile label="Nodes" icon={Cpu} value={`${nodes.filter((node) => node.Status === "ready").length}/${nodes.length}`} href={`${BASE}/clients`}>
          ready, {nodes.filter((node) => node.Drain).length} draining
        </Tile>
      )}
      {servers && (
        <Tile label="Servers" icon={Server} value={`${peers.filter((one) => one.Healthy).length}/${peers.length}`} href={`${BASE}/servers`}>
          healthy, {servers.FailureTolerance} can fail
        </Tile>
      )}
    </div>
  );
}

function Deployments({ deployments }: { deployments: Deployment[] }) {
  if (!deployments.length) return <p class="quiet">No deployment is in progress.</p>;
  return (
    <ul class="rows">
      {deployments.slice(0, MAX_CHANGES).map((one) => {
        const { healthy, desired } = progressOf(one);
        return (
          <li key={one.ID}>
            <a class="strong" href={jobLink(one.JobID, one.Namespace)}>
              {one.JobID}
            </a>
            <span class="quiet">version {one.JobVersion}</span>
            <span class="grow" data-tone="progress">
              <Bar part={healthy / desired} />
            </span>
            <span>
              {healthy}/{desired} healthy
            </span>
            <span class="full hint">{one.StatusDescription}</span>
          </li>
        );
      })}
      {deployments.length > MAX_CHANGES && (
        <li>
          <a href={`${BASE}/jobs?health=deploying`}>and {deployments.length - MAX_CHANGES} more</a>
        </li>
      )}
    </ul>
  );
}

function Entries({ entries, limit }: { entries: News[]; limit: number }) {
  return (
    <ul class="rows">
      {entries.slice(0, limit).map((one) => (
        <li key={`${one.text}${one.state ?? ""}${one.timeNs ?? ""}${one.detail ?? ""}`}>
          {one.state ? (
            <span class="badge-column">
              <Status status={one.state} tone={one.tone} />
            </span>
          ) : (
            <Mark tone={one.tone} />
          )}
          <a class={one.state ? "strong" : "grow plain"} href={one.to && addressOf(one.to)}>
            {one.state ? one.text : withShortIds(one.text)}
          </a>
          {one.detail && <span class="grow detail">{sentence(one.detail)}</span>}
          {one.timeNs !== undefined && <Time ns={one.timeNs} />}
        </li>
      ))}
      {entries.length > limit && <li class="hint">and {entries.length - limit} more</li>}
    </ul>
  );
}

function addressOf(to: NonNullable<News["to"]>): string {
  if (to.kind === "servers" || to.kind === "alerts") return `${BASE}/${to.kind}`;
  if (to.kind === "job") return jobLink(to.id, to.namespace);
  return to.kind === "node" ? nodeLink(to.id) : allocationLink(to.id);
}
