/** The overview page: incidents, active deployments, capacity and recent changes. */
import { Boxes, CircleCheck, Container, Cpu, Server } from "lucide-preact";
import { withQuery } from "../../api/client.ts";
import { outage } from "../../api/heartbeat.ts";
import { type Live, useLive } from "../../api/live.ts";
import { useServerReport } from "../../api/servers.ts";
import type { AllocationStub, Deployment, JobsOverview } from "../../api/types.ts";
import { now } from "../../clock.ts";
import { WithCode } from "../../components/with-code.tsx";
import { Bar, Time } from "../../components/figures.tsx";
import { Box, Head, Tile } from "../../components/page.tsx";
import { Empty, Loaded } from "../../components/states.tsx";
import { Mark, Status } from "../../components/status.tsx";
import { isActive, progressOf } from "../../deployment-state.ts";
import { where } from "../../filter.ts";
import { plural, sentence, withShortIds } from "../../format.ts";
import { hasLeft, isLost } from "../../node-state.ts";
import { allows } from "../../permissions.ts";
import { allocationLink, BASE, jobLink, nodeLink } from "../../router.ts";
import { hasQuorum, type ServerReport, serverCounts } from "../../server-health.ts";
import { session } from "../../session.ts";
import type { Alert } from "../alerts/alert.ts";
import { FaultNotice } from "../faults/notice.tsx";
import { CapacityBox } from "./capacity.tsx";
import { type Incident, incidents, type NodeStub } from "./incidents.ts";
import { lately, type News } from "./news.ts";

const MAX_INCIDENTS = 12;
const MAX_CONSEQUENCES = 8;
const MAX_CHANGES = 10;

export default function Overview() {
  const namespace = session.namespace.value;
  const jobs = useLive<JobsOverview>(withQuery("/v1/jobs/overview", { namespace }), ["Job", "JobHealth", "Allocation"]);
  const newest = { namespace, reverse: true, per_page: 100 };
  const deployments = useLive<Deployment[]>(withQuery("/v1/deployments", newest), ["Deployment"]);
  const failed = useLive<AllocationStub[]>(
    withQuery("/v1/allocations", { ...newest, task_states: false, filter: where({ ClientStatus: ["failed", "lost"] }) }),
    ["Allocation"],
  );
  const nodes = useLive<NodeStub[]>("/v1/nodes", ["Node"]);
  const servers = useServerReport();
  const alerts = useLive<Alert[]>(withQuery("/v1/alerts", { namespace }), ["Alert"]);
  const silences = useLive<{ Kind: string; Subject: string }[]>(withQuery("/v1/alerts/silences", { namespace }), ["Alert", "Node"]);
  const unchecked = Object.entries({ alerts, deployments, nodes, servers }).filter(([, live]) => live.error);
  const problems = incidents({
    jobs: jobs.data?.Unhealthy,
    deployments: deployments.data,
    nodes: nodes.data,
    servers: servers.error ? undefined : servers.data,
    alerts: alerts.data,
    restarting: silences.data?.filter((silence) => silence.Kind === "restart").map((silence) => silence.Subject.replace(/^host\//, "")),
  });
  // A denied source is only noted. One that fails may be hiding a problem.
  const isFailing = [jobs, alerts, nodes, servers].some((live) => live.error && live.error.status !== 403);
  const isTruncated = jobs.data && jobs.data.UnhealthyCount > jobs.data.Unhealthy.length;
  const attention = (
    <Box title="Needs attention">
      {problems.length ? <Incidents rows={problems} unhealthyJobs={isTruncated ? jobs.data?.UnhealthyCount : undefined} /> : !isFailing && !outage.value && <NoProblems jobs={jobs.data?.JobCount ?? 0} />}
      {!outage.value && unchecked.map(([name, live]) => (
        <p key={name} class="hint">
          Could not check {name}: {live.error?.message}
        </p>
      ))}
    </Box>
  );
  return (
    <>
      <Head title="Overview" />
      <FaultNotice />
      {!jobs.data && problems.length > 0 && attention}
      <Loaded live={jobs}>
        {(found) => {
          const changes = lately(found.Recent, deployments.data ?? [], failed.data ?? [], now.value * 1e6).slice(0, MAX_CHANGES);
          return (
            <>
              {(problems.length > 0 || unchecked.length > 0 || !isFailing) && attention}
              <Totals jobs={found} nodes={nodes.data} servers={servers} />
              <div class="columns wide">
                <div>
                  {found.JobCount > 0 && (
                    <Box title="Active deployments">
                      <Loaded live={deployments}>{(all) => <Deployments deployments={all.filter(isActive)} />}</Loaded>
                    </Box>
                  )}
                  <CapacityBox />
                </div>
                {found.JobCount > 0 && (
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

function NoProblems({ jobs }: { jobs: number }) {
  if (!jobs) {
    return (
      <Empty icon={Boxes} title="No jobs yet">
        {allows("register-job") && <a href={`${BASE}/jobs/run`}>Run your first job</a>}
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

function Totals({ jobs, nodes, servers }: { jobs: JobsOverview; nodes: NodeStub[] | undefined; servers: Live<ServerReport> }) {
  const unhealthy = jobs.UnhealthyCount;
  const sum = (name: "Running" | "Desired") => jobs[name].toLocaleString("en");
  return (
    <div class="tiles">
      {jobs.JobCount > 0 && (
        <>
          <Tile label="Jobs" icon={Boxes} value={jobs.JobCount.toLocaleString("en")} href={`${BASE}/jobs${unhealthy ? "?health=unhealthy" : ""}`}>
            {unhealthy ? <span class="bad">{unhealthy} unhealthy</span> : "none unhealthy"}
          </Tile>
          <Tile label="Allocations" icon={Container} value={sum("Running")} href={`${BASE}/topology`}>
            running, of {sum("Desired")} desired
          </Tile>
        </>
      )}
      {nodes && <NodesTile nodes={nodes} />}
      {servers.error?.status !== 403 && (servers.data || servers.error) && <ServersTile report={servers.error ? undefined : servers.data} />}
    </div>
  );
}

function NodesTile({ nodes: listed }: { nodes: NodeStub[] }) {
  const nodes = listed.filter((node) => !hasLeft(node));
  const lost = nodes.filter(isLost).length;
  const ready = nodes.filter((node) => node.Status === "ready" && !isLost(node)).length;
  return (
    <Tile label="Nodes" icon={Cpu} value={`${ready}/${nodes.length}`} href={`${BASE}/clients`}>
      ready, {lost ? <span class="bad">{lost} unreachable</span> : `${nodes.filter((node) => node.Drain).length} draining`}
    </Tile>
  );
}

function ServersTile({ report }: { report: ServerReport | undefined }) {
  if (!report) {
    return (
      <Tile label="Servers" icon={Server} value="?" href={`${BASE}/servers`}>
        <span class="bad">unknown</span>
      </Tile>
    );
  }
  const { healthy, total } = serverCounts(report);
  const tolerance = healthy < total ? `${report.FailureTolerance || "no"} more` : report.FailureTolerance;
  return (
    <Tile label="Servers" icon={Server} value={`${healthy}/${total}`} href={`${BASE}/servers`}>
      healthy, <span class={healthy < total ? "bad" : undefined}>{hasQuorum(report) ? `${tolerance} can fail` : "no quorum"}</span>
    </Tile>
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

/** `unhealthyJobs` is set if there are more of them than `rows` includes. */
function Incidents({ rows, unhealthyJobs }: { rows: Incident[]; unhealthyJobs: number | undefined }) {
  return (
    <ul class="rows incidents" aria-label="Incidents">
      {rows.slice(0, MAX_INCIDENTS).map((incident) => (
        <li key={incident.key}>
          <Entry entry={incident} />
          {incident.consequences.length > 0 && (
            <div class="full consequences">
              <Entries entries={incident.consequences} limit={MAX_CONSEQUENCES} />
            </div>
          )}
          <p class="full next-step">
            <b>Next step:</b> <WithCode text={incident.nextStep} />
          </p>
        </li>
      ))}
      {unhealthyJobs ? (
        <li>
          <a href={`${BASE}/jobs?health=unhealthy`}>Show all {plural(unhealthyJobs, "unhealthy job")}</a>
        </li>
      ) : (
        rows.length > MAX_INCIDENTS && <li class="hint">and {rows.length - MAX_INCIDENTS} more</li>
      )}
    </ul>
  );
}

function Entries({ entries, limit }: { entries: News[]; limit: number }) {
  return (
    <ul class="rows">
      {entries.slice(0, limit).map((entry) => (
        <li key={`${entry.text}${entry.state ?? ""}${entry.timeNs ?? ""}${entry.detail ?? ""}`}>
          <Entry entry={entry} />
        </li>
      ))}
      {entries.length > limit && <li class="hint">and {entries.length - limit} more</li>}
    </ul>
  );
}

function Entry({ entry }: { entry: News }) {
  return (
    <>
      {entry.state ? (
        <span class="badge-column">
          <Status status={entry.state} tone={entry.tone} />
        </span>
      ) : (
        <Mark tone={entry.tone} />
      )}
      <a class={entry.state ? "strong" : "grow plain"} href={entry.to && addressOf(entry.to)}>
        {entry.state ? entry.text : withShortIds(entry.text)}
      </a>
      {entry.detail && <span class="grow detail clamped" title={entry.detail}><WithCode text={sentence(entry.detail)} /></span>}
      {entry.timeNs !== undefined && <Time ns={entry.timeNs} />}
    </>
  );
}

function addressOf(to: NonNullable<News["to"]>): string {
  if (to.kind === "servers" || to.kind === "alerts") return `${BASE}/${to.kind}`;
  if (to.kind === "job") return jobLink(to.id, to.namespace);
  return to.kind === "node" ? nodeLink(to.id) : allocationLink(to.id);
}
