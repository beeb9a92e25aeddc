/** Node actions: drain, change eligibility and purge. */
import { get, path, put } from "../../api/client.ts";
import type { Node } from "../../api/cluster-types.ts";
import { operation } from "../../api/operations.ts";
import { Action } from "../../components/dialog.tsx";
import { Checkbox, Choice } from "../../components/field.tsx";
import { Warning } from "../../components/form.tsx";
import { explain } from "../../errors.ts";
import { plural, shortId } from "../../format.ts";
import { BASE, go } from "../../router.ts";
import { namespaceOr } from "../../session.ts";

const HOUR_NS = 3600e9;

export function NodeActions({ node }: { node: Node }) {
  const eligible = node.SchedulingEligibility === "eligible";
  const gone = node.Status === "down" || node.Status === "disconnected";
  return (
    <>
      {!node.Drain && (
        <Action
          label={eligible ? "Make ineligible" : "Make eligible"}
          needs="node:write"
          ask={eligible ? `Stop scheduling on ${node.Name}?` : `Resume scheduling on ${node.Name}?`}
          run={async () => {
            await put(path`/v1/node/${node.ID}/eligibility`, { Eligibility: eligible ? "ineligible" : "eligible" });
            return eligible ? `${node.Name} is now ineligible` : `${node.Name} is now eligible`;
          }}
        >
          <p>{eligible ? "Its current allocations will keep running." : "The scheduler will be able to place allocations on it."}</p>
        </Action>
      )}
      {node.Drain ? <EndDrain node={node} /> : <Drain node={node} />}
      {gone && (
        <Action
          label="Remove"
          needs="node:write"
          danger
          ask={`Remove ${node.Name}?`}
          run={async () => {
            await put(path`/v1/node/${node.ID}/purge`);
            go(`${BASE}/clients`);
            return `Removed ${node.Name}`;
          }}
        >
          <p>This deletes the node's record. If its agent comes back, it will register again.</p>
        </Action>
      )}
    </>
  );
}

interface Simulation {
  Moved: unknown[] | null;
  Unplaced: { Namespace: string; JobID: string; TaskGroup: string; Count: number }[] | null;
}

const DEADLINES: [string, string][] = [
  ["0.25", "after 15 minutes"],
  ["1", "after an hour"],
  ["8", "after 8 hours"],
  ["0", "never"],
  ["now", "immediately"],
];

/** Preview the drain as `simulate change` does, with the volume warnings of `node drain`. A failed check must not prevent a drain. */
async function previewDrain(node: Node, signal: AbortSignal): Promise<{ summary: string; warnings: string[] }> {
  const [simulated, stranded] = await Promise.allSettled([
    put<Simulation>("/v1/simulate", { NodesDrained: [node.ID] }, { signal }),
    get<{ Volumes: string[] }>(operation("drain-volumes", node.ID, namespaceOr("")), { signal }),
  ]);
  const warnings = [];
  if (simulated.status === "rejected") warnings.push(`Could not check whether other nodes can take its work: ${explain(simulated.reason)}`);
  else {
    for (const { Namespace, JobID, TaskGroup, Count } of simulated.value.Unplaced ?? []) {
      warnings.push(`No other node can take ${plural(Count, "allocation")} of job ${JobID} (group ${TaskGroup}, namespace ${Namespace}). ${Count === 1 ? "It" : "They"} will stop and stay down.`);
    }
  }
  if (stranded.status === "rejected") warnings.push(`Could not check its volumes: ${explain(stranded.reason)}`);
  else warnings.push(...stranded.value.Volumes.map((text) => `The ${text}, which stays on this node. To move it too, run \`nomadpy node drain -enable -move-volumes ${shortId(node.ID)}\`.`));
  const moved = simulated.status === "fulfilled" && simulated.value.Moved?.length;
  return { summary: moved ? `${plural(moved, "allocation")} will move to other nodes.` : "", warnings };
}

function Drain({ node }: { node: Node }) {
  const initial = { hours: "1", system: true };
  const run = async ({ hours, system }: typeof initial) => {
    const deadline = hours === "now" ? -1 : Number(hours) * HOUR_NS;
    await put(path`/v1/node/${node.ID}/drain`, { DrainSpec: { Deadline: deadline, IgnoreSystemJobs: !system } });
    return `Draining ${node.Name}`;
  };
  return (
    <Action form="node-drain" label="Drain" needs="node:write" danger ask={`Drain ${node.Name}?`} load={(signal) => previewDrain(node, signal)} initial={initial} run={run}>
      {({ hours, system }, { summary, warnings }) => (
        <>
          <p>It will not receive new allocations. {summary}</p>
          {warnings.map((warning) => <Warning key={warning} text={warning} />)}
          <Choice label="Force-stop remaining allocations" value={hours} options={DEADLINES} />
          <Checkbox label="Also stop system jobs, after everything else" value={system} />
        </>
      )}
    </Action>
  );
}

function EndDrain({ node }: { node: Node }) {
  const run = async ({ eligible }: { eligible: boolean }) => {
    await put(path`/v1/node/${node.ID}/drain`, { DrainSpec: null, MarkEligible: eligible });
    return `Canceled the drain of ${node.Name}`;
  };
  return (
    <Action form="node-drain-cancel" label="Cancel drain" needs="node:write" ask={`Cancel the drain of ${node.Name}?`} confirm="End the drain" initial={{ eligible: true }} run={run}>
      {({ eligible }) => <Checkbox label="Make the node eligible again" value={eligible} />}
    </Action>
  );
}
