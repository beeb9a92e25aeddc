/** An allocation's resource usage, details and task events. */
import type { Allocation, TaskState } from "../../api/types.ts";
import { Time } from "../../components/figures.tsx";
import { Box, Facts } from "../../components/page.tsx";
import { Empty } from "../../components/states.tsx";
import { UsageCharts } from "../../components/usage-history.tsx";
import { Mark, Status } from "../../components/status.tsx";
import { bytes, mebibytes, megahertz, plural, shortId } from "../../format.ts";
import { allocationLink } from "../../router.ts";
import { toneOf } from "../../status.ts";
import type { AllocationPartProps } from "./props.ts";

export function Overview({ alloc }: AllocationPartProps) {
  const ports = alloc.AllocatedResources?.Shared?.Ports ?? [];
  const states = Object.entries(alloc.TaskStates ?? {});
  return (
    <>
      {alloc.ClientStatus === "failed" && (
        <p class="notice">
          <Mark tone="bad" />
          <span>
            {alloc.ClientDescription || "A task has failed"}. Check its <a href={`${allocationLink(alloc.ID)}/logs`}>logs</a> for the cause.
          </span>
        </p>
      )}
      <UsageCharts
        key={alloc.ID}
        query={{ by: "task", namespace: alloc.Namespace, job: alloc.Job?.ParentID || alloc.JobID, node_id: alloc.NodeID }}
        only={(series) => series.AllocID === alloc.ID}
      />
      {states.length === 0 && (
        <Empty certain title="No tasks have started">The node has not reported anything yet. {alloc.ClientDescription}</Empty>
      )}
      {states.map(([name, state]) => (
        <TaskBox key={name} name={name} state={state} alloc={alloc} />
      ))}
      <Box title="Allocation details">
        <Facts
          facts={[
            ["ID", <code>{alloc.ID}</code>],
            ["Group", alloc.TaskGroup],
            ["Disk", mebibytes(alloc.AllocatedResources?.Shared?.DiskMB ?? 0)],
            ...ports.map((port): [string, string] => [`Port ${port.Label}`, `${port.HostIP}:${port.Value}`]),
            ["Desired", alloc.DesiredDescription || alloc.DesiredStatus],
            [
              "Previous allocation",
              alloc.PreviousAllocation && (
                <a href={allocationLink(alloc.PreviousAllocation)}>{shortId(alloc.PreviousAllocation)}</a>
              ),
            ],
          ]}
        />
      </Box>
    </>
  );
}

function TaskBox({ name, state, alloc }: { name: string; state: TaskState; alloc: Allocation }) {
  const has = alloc.AllocatedResources?.Tasks?.[name];
  const word = state.Failed ? "failed" : state.State === "dead" ? "complete" : state.State;
  return (
    <Box title={`Task ${name}`}>
      <p class="facts">
        <Status status={word} tone={toneOf(word)} />
        {has && (
          <span>
            {megahertz(has.Cpu.CpuShares)}, {bytes(has.Memory.MemoryMB * 2 ** 20)}
          </span>
        )}
        {state.Restarts > 0 && <span>{plural(state.Restarts, "restart")}</span>}
        <a href={`${allocationLink(alloc.ID)}/logs?task=${encodeURIComponent(name)}`}>logs</a>
      </p>
      <ol class="events">
        {[...(state.Events ?? [])].reverse().map((event) => (
          <li key={event.Time}>
            <Time ns={event.Time} />
            <b>{event.Type}</b>
            <span class="wrap">{event.DisplayMessage}</span>
          </li>
        ))}
      </ol>
    </Box>
  );
}
