/** Node actions: drain, change eligibility and purge. */
import { useSignal } from "@preact/signals";
import { path, put } from "../../api/client.ts";
import type { Node } from "../../api/cluster-types.ts";
import { Action } from "../../components/dialog.tsx";
import { BASE, go } from "../../router.ts";

const HOUR_NS = 3600e9;

export function NodeActions({ node }: { node: Node }) {
  const eligible = node.SchedulingEligibility === "eligible";
  const gone = node.Status === "down" || node.Status === "disconnected";
  return (
    <>
      {!node.Drain && (
        <Action
          label={eligible ? "Make ineligible" : "Make eligible"}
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

function Drain({ node }: { node: Node }) {
  const hours = useSignal("1");
  const system = useSignal(true);
  const run = async () => {
    const deadline = hours.value === "now" ? -1 : Number(hours.value) * HOUR_NS;
    await put(path`/v1/node/${node.ID}/drain`, { DrainSpec: { Deadline: deadline, IgnoreSystemJobs: !system.value } });
    return `Draining ${node.Name}`;
  };
  return (
    <Action label="Drain" danger ask={`Drain ${node.Name}?`} run={run}>
      <div class="form">
        <p>Its allocations will migrate to other nodes, and it will not receive new ones.</p>
        <label>
          <span>Force-stop remaining allocations</span>
          <select value={hours.value} onChange={(event) => (hours.value = event.currentTarget.value)}>
            <option value="0.25">after 15 minutes</option>
            <option value="1">after an hour</option>
            <option value="8">after 8 hours</option>
            <option value="0">never</option>
            <option value="now">immediately</option>
          </select>
        </label>
        <label>
          <input type="checkbox" checked={system.value} onChange={(event) => (system.value = event.currentTarget.checked)} /> also stop system jobs, after everything else
        </label>
      </div>
    </Action>
  );
}

function EndDrain({ node }: { node: Node }) {
  const open = useSignal(true);
  const run = async () => {
    await put(path`/v1/node/${node.ID}/drain`, { DrainSpec: null, MarkEligible: open.value });
    return `Canceled the drain of ${node.Name}`;
  };
  return (
    <Action label="Cancel drain" ask={`Cancel the drain of ${node.Name}?`} run={run}>
      <label>
        <input type="checkbox" checked={open.value} onChange={(event) => (open.value = event.currentTarget.checked)} /> make the node eligible again
      </label>
    </Action>
  );
}
