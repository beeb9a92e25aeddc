/** The overview page: problems, cluster capacity and recent activity. */
import { useEffect } from "preact/hooks";
import { withQuery } from "../../api/client.ts";
import { type Live, useLive } from "../../api/live.ts";
import type { AllocationStub, Deployment, JobStub } from "../../api/types.ts";
import { now } from "../../clock.ts";
import { Meter, Time } from "../../components/figures.tsx";
import { Box, Head } from "../../components/page.tsx";
import { Empty, Loaded } from "../../components/states.tsx";
import { Mark } from "../../components/status.tsx";
import { NO_RUNS, where } from "../../filter.ts";
import { mebibytes, megahertz, plural } from "../../format.ts";
import { countsOf } from "../../job-state.ts";
import { allocationLink, BASE, jobLink, nodeLink } from "../../router.ts";
import { session } from "../../session.ts";
import { FaultNotice } from "../faults/notice.tsx";
import { attention, lately, type News, type NodeStub, type ServerHealth } from "./news.ts";

const SHOWN = 25;
const HEALTH_MS = 15_000;

interface Capacity {
  Nodes: number;
  Ready: number;
  Eligible: number;
  Draining: number;
  Allocations: number;
  CPU: number;
  CPUAllocated: number;
  MemoryMB: number;
  MemoryAllocatedMB: number;
}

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
  const capacity = useLive<Capacity>("/v1/operator/capacity", ["Node", "Allocation"]);
  const health = useLive<ServerHealth>("/v1/operator/autopilot/health", []);
  useEffect(() => {
    const timer = setInterval(health.reload, HEALTH_MS);
    return () => clearInterval(timer);
  }, [health.data === undefined]);
  return (
    <>
      <Head title="Overview" />
      <FaultNotice />
      <Loaded live={jobs}>
        {(found) => {
          const wrong = attention(found, deployments.data ?? [], nodes.data, healthOf(health));
          const happened = lately(found, deployments.data ?? [], failed.data ?? [], now.value * 1e6);
          return (
            <div class="columns wide">
              <div>
                <Box title="Needs attention">
                  {wrong.length ? <Lines lines={wrong} /> : <AllWell jobs={found.length} />}
                </Box>
                <Box title="Last hour">
                  {happened.length ? <Lines lines={happened} /> : <p class="quiet">No recent activity.</p>}
                </Box>
              </div>
              <div>
                {capacity.data && <Room capacity={capacity.data} />}
                <Box title="Jobs">
                  <Totals jobs={found} />
                </Box>
              </div>
            </div>
          );
        }}
      </Loaded>
    </>
  );
}

/** If a server is unhealthy, the route returns an error whose body is the health report. */
function healthOf(live: Live<ServerHealth>): ServerHealth | undefined {
  return live.error?.status === 429 ? (JSON.parse(live.error.message) as ServerHealth) : live.data;
}

function AllWell({ jobs }: { jobs: number }) {
  if (!jobs) {
    return (
      <Empty title="No jobs yet">
        <a href={`${BASE}/jobs/run`}>Run your first job</a>
      </Empty>
    );
  }
  return (
    <p class="notice">
      <Mark tone="good" />
      <span>No problems found.</span>
    </p>
  );
}

function Lines({ lines }: { lines: News[] }) {
  return (
    <>
      <ul class="news-lines">
        {lines.slice(0, SHOWN).map((one) => (
          <li key={`${one.text}${one.timeNs ?? ""}`}>
            <Mark tone={one.tone} />
            {one.to ? <a href={addressOf(one.to)}>{one.text}</a> : <span>{one.text}</span>}
            {one.timeNs !== undefined && <Time ns={one.timeNs} />}
          </li>
        ))}
      </ul>
      {lines.length > SHOWN && <p class="hint">and {lines.length - SHOWN} more</p>}
    </>
  );
}

function addressOf(to: NonNullable<News["to"]>): string {
  if (to.kind === "job") return jobLink(to.id, to.namespace) + (to.part ? `/${to.part}` : "");
  return to.kind === "node" ? nodeLink(to.id) : allocationLink(to.id);
}

function Room({ capacity }: { capacity: Capacity }) {
  const { Nodes: nodes, Ready: ready, Draining: draining, Eligible: eligible } = capacity;
  const aside = [draining && `${draining} draining`, ready - eligible && `${ready - eligible} ineligible`].filter(Boolean);
  return (
    <Box title="Capacity">
      <p class="facts">
        <span>
          {ready === nodes ? plural(nodes, "node") : `${ready} of ${plural(nodes, "node")} ready`}
          {aside.length > 0 && `, ${aside.join(", ")}`}
        </span>
        <span>{plural(capacity.Allocations, "allocation")}</span>
      </p>
      <Meter label="CPU" used={capacity.CPUAllocated} total={capacity.CPU} show={megahertz} />
      <Meter label="Memory" used={capacity.MemoryAllocatedMB} total={capacity.MemoryMB} show={mebibytes} />
    </Box>
  );
}

function Totals({ jobs }: { jobs: JobStub[] }) {
  const running = jobs.reduce((sum, job) => sum + countsOf(job).Running, 0);
  const types = new Map<string, number>();
  for (const job of jobs) {
    const kind = job.Periodic ? "periodic" : job.ParameterizedJob ? "parameterized" : job.Type;
    if (!job.Stop && job.Status !== "dead") types.set(kind, (types.get(kind) ?? 0) + 1);
  }
  return (
    <dl class="pairs">
      {[...types].map(([kind, count]) => (
        <div key={kind}>
          <dt>{kind}</dt>
          <dd>{count}</dd>
        </div>
      ))}
      <div>
        <dt>running allocations</dt>
        <dd>{running.toLocaleString("en")}</dd>
      </div>
    </dl>
  );
}
