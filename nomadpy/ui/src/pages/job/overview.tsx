/** A job's current state: its deployment, groups, allocations and child jobs. */
import { useSignal } from "@preact/signals";
import { useEffect, useMemo } from "preact/hooks";
import { isCurrent } from "../../allocation-state.ts";
import { path, put, withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { topicOf } from "../../api/topics.ts";
import type { AllocationStub, Deployment, GroupSummary, Job, TaskGroup } from "../../api/types.ts";
import { announce } from "../../components/announce.tsx";
import { AllocationGrid } from "../../components/allocation-grid.tsx";
import { Box, Facts } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { Mark } from "../../components/status.tsx";
import { where } from "../../filter.ts";
import { mebibytes, megahertz, plural } from "../../format.ts";
import { allocationLink, jobLink } from "../../router.ts";
import { settled } from "../../settled.ts";
import { isWebAddress } from "../../web-address.ts";
import { Children } from "./children.tsx";
import { DeploymentBox } from "./deployment.tsx";
import type { JobPartProps } from "./props.ts";

const SHOWN = 500;
const TOGETHER_MS = 600;

export function Overview({ job, summary }: JobPartProps) {
  const { ID: id, Namespace: namespace } = job;
  const deployment = useLive<Deployment | null>(withQuery(path`/v1/job/${id}/deployment`, { namespace }), [
    topicOf("Deployment", id),
  ]);
  // Completed allocations are a batch job's result, but only history for a service.
  const past = job.Type.includes("batch") ? ["complete"] : [];
  const filter = where({ JobID: id, ClientStatus: ["running", "pending", "failed", "lost", "unknown", ...past] });
  const query = { namespace, filter, task_states: false, reverse: true, per_page: SHOWN };
  const allocs = useLive<AllocationStub[]>(withQuery("/v1/allocations", query), [topicOf("Allocation", id)]);
  const links = (job.UI?.Links ?? []).filter((link) => isWebAddress(link.URL));
  const starts = job.Periodic !== null || (job.ParameterizedJob !== null && !job.Dispatched);
  const groups = summary.data?.Summary ?? {};
  const queued = Object.values(groups).reduce((sum, group) => sum + group.Queued, 0);
  return (
    <>
      {queued > 0 && !job.Stop && (
        <p class="notice">
          <Mark tone="warning" />
          <span>
            {plural(queued, "allocation")} cannot be placed. <a href={`${jobLink(id, namespace)}/placement`}>See why</a>
          </span>
        </p>
      )}
      {deployment.data && deployment.data.JobVersion === job.Version && <DeploymentBox deployment={deployment.data} />}
      {starts ? (
        <Children job={job} />
      ) : (
        <Box title="Groups">
          <Loaded live={allocs}>
            {(found) => (
              <div class="groups">
                {(job.TaskGroups ?? []).map((group) => (
                  <Group
                    key={group.Name}
                    job={job}
                    group={group}
                    summary={groups[group.Name]}
                    allocs={found.filter((alloc) => alloc.TaskGroup === group.Name && isCurrent(alloc))}
                  />
                ))}
                {allocs.nextToken && (
                  <p class="hint">
                    The newest {SHOWN} are shown. <a href={`${jobLink(id, namespace)}/allocations`}>List all</a>
                  </p>
                )}
              </div>
            )}
          </Loaded>
        </Box>
      )}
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
            ...Object.entries(job.Meta ?? {}).map(([name, value]): [string, string] => [`meta ${name}`, value]),
          ]}
        />
      </Box>
    </>
  );
}

function schedule(job: Job): string {
  if (!job.Periodic) return "";
  const times = job.Periodic.Specs?.join(", ") || job.Periodic.Spec;
  return `${times} (${job.Periodic.TimeZone || "UTC"})`;
}

const COUNTS: [keyof GroupSummary, string][] = [
  ["Running", "running"],
  ["Starting", "starting"],
  ["Queued", "not placed"],
  ["Failed", "failed"],
  ["Lost", "lost"],
  ["Unknown", "unknown"],
  ["Complete", "complete"],
];

interface GroupProps {
  job: Job;
  group: TaskGroup;
  summary: GroupSummary | undefined;
  allocs: AllocationStub[];
}

function Group({ job, group, summary, allocs }: GroupProps) {
  const tasks = group.Tasks ?? [];
  const cpu = tasks.reduce((sum, task) => sum + (task.Resources?.CPU ?? 0), 0);
  const memory = tasks.reduce((sum, task) => sum + (task.Resources?.MemoryMB ?? 0), 0);
  const counts = COUNTS.filter(([name]) => summary?.[name]).map(([name, word]) => `${summary?.[name]} ${word}`);
  const failed = allocs.find((alloc) => alloc.ClientStatus === "failed" || alloc.ClientStatus === "lost");
  const fixed = job.Type === "system" || job.Type === "sysbatch";
  return (
    <section class="group">
      <header>
        <h3>{group.Name}</h3>
        <span class="quiet">{counts.join(", ") || "no allocations yet"}</span>
        {!fixed && !job.Stop && job.Status !== "dead" && <Scale job={job} group={group} />}
      </header>
      <AllocationGrid allocs={[...allocs].reverse()} />
      {failed && (
        <p>
          {failed.Name} {failed.ClientStatus === "lost" ? "was lost with its node" : "failed"}.{" "}
          <a href={`${allocationLink(failed.ID)}/logs`}>View logs</a>
        </p>
      )}
      <p class="hint">
        {tasks.map((task) => `${task.Name} (${task.Driver})`).join(", ")}; {megahertz(cpu)} and {mebibytes(memory)} each
      </p>
    </section>
  );
}

/** Combine rapid clicks into one request, because each change creates a job version and a deployment. */
function Scale({ job, group }: { job: Job; group: TaskGroup }) {
  const wanted = useSignal<number | undefined>(undefined);
  const count = wanted.value ?? group.Count;
  const send = async (target: number) => {
    const url = withQuery(path`/v1/job/${job.ID}/scale`, { namespace: job.Namespace });
    try {
      await put(url, { Count: target, Target: { Group: group.Name }, Message: "submitted using the web UI" });
      announce(`Scaled ${group.Name} to ${target}`);
    } catch (cause) {
      wanted.value = undefined;
      announce(`Could not scale ${group.Name}: ${cause instanceof Error ? cause.message : String(cause)}`, "bad");
    }
  };
  const changes = useMemo(() => settled(TOGETHER_MS, send), [job.ID, job.Namespace, group.Name]);
  // Send a pending change even if the user leaves the page.
  useEffect(() => changes.flush, [changes]);
  useEffect(() => {
    wanted.value = undefined;
  }, [group.Count]);
  const step = (by: number, label: string, name: string, limit: boolean) => (
    <button
      type="button"
      aria-label={name}
      disabled={limit}
      onClick={() => {
        wanted.value = count + by;
        changes.take(count + by);
      }}
    >
      {label}
    </button>
  );
  return (
    <span class="scale" role="group" aria-label={`Count of ${group.Name}`}>
      {step(-1, "−", `Scale down ${group.Name}`, count <= (group.Scaling?.Min ?? 0))}
      <output>{count}</output>
      {step(1, "+", `Scale up ${group.Name}`, count >= (group.Scaling?.Max || Infinity))}
    </span>
  );
}
