/** The allocation table on the job and node pages. */
import { allocationState } from "../allocation-state.ts";
import type { AllocationStub } from "../api/types.ts";
import { shortId } from "../format.ts";
import { allocationLink, jobLink, nodeLink } from "../router.ts";
import { Time } from "./figures.tsx";
import { Empty } from "./states.tsx";
import { Status } from "./status.tsx";
import { type Column, Table } from "./table.tsx";

const COLUMNS: Column<AllocationStub>[] = [
  {
    title: "Allocation",
    cell: (alloc) => (
      <a href={allocationLink(alloc.ID)}>
        <code>{shortId(alloc.ID)}</code>
      </a>
    ),
  },
  {
    title: "Name",
    cell: (alloc) => (
      <span class="wrap">
        {alloc.Name} {alloc.DeploymentStatus?.Canary && <span class="tag">canary</span>}
      </span>
    ),
    sort: (alloc) => alloc.Name,
  },
  {
    title: "Status",
    cell: (alloc) => {
      const state = allocationState(alloc);
      return <Status status={state.word} tone={state.tone} />;
    },
    sort: (alloc) => allocationState(alloc).word,
  },
  {
    title: "Node",
    cell: (alloc) => (alloc.NodeID ? <a href={nodeLink(alloc.NodeID)}>{alloc.NodeName}</a> : "–"),
    sort: (alloc) => alloc.NodeName,
    minor: true,
  },
  { title: "Version", cell: (alloc) => alloc.JobVersion, sort: (alloc) => alloc.JobVersion, minor: true },
  { title: "Created", cell: (alloc) => <Time ns={alloc.CreateTime} />, sort: (alloc) => alloc.CreateTime, extra: true },
  { title: "Modified", cell: (alloc) => <Time ns={alloc.ModifyTime} />, sort: (alloc) => alloc.ModifyTime, minor: true },
  {
    title: "Open",
    silent: true,
    right: true,
    minor: true,
    cell: (alloc) => (
      <span class="row-links">
        {alloc.ClientStatus === "running" && <a href={`${allocationLink(alloc.ID)}/exec`}>Terminal</a>}
        <a href={`${allocationLink(alloc.ID)}/logs`}>Logs</a>
      </span>
    ),
  },
];

const JOB: Column<AllocationStub> = {
  title: "Job",
  cell: (alloc) => <a href={jobLink(alloc.JobID, alloc.Namespace)}>{alloc.JobID}</a>,
  sort: (alloc) => alloc.JobID,
};

/** withJob: for lists with allocations of several jobs. */
export function AllocationTable({ allocs, withJob = false, pageRows = 100 }: { allocs: readonly AllocationStub[]; withJob?: boolean; pageRows?: number }) {
  return (
    <Table
      what="allocation"
      rows={allocs}
      columns={withJob ? [...COLUMNS.slice(0, 1), JOB, ...COLUMNS.slice(2)] : COLUMNS}
      rowKey={(alloc) => alloc.ID}
      text={(alloc) => `${alloc.ID} ${alloc.Name} ${alloc.NodeName} ${allocationState(alloc).word}`}
      pageRows={pageRows}
      empty={<Empty certain={!withJob} title="No allocations" />}
    />
  );
}
