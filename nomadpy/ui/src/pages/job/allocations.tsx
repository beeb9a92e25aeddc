/** A job's allocations, paginated by the server because there can be tens of thousands. */
import { withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { topicOf } from "../../api/topics.ts";
import type { AllocationStub } from "../../api/types.ts";
import { AllocationTable } from "../../components/allocation-table.tsx";
import { QuerySelect, selected } from "../../components/query-select.tsx";
import { Loaded } from "../../components/states.tsx";
import { usePages } from "../../components/server-pages.tsx";
import { where } from "../../filter.ts";
import type { JobPartProps } from "./props.ts";

const STATUSES = ["running", "pending", "failed", "lost", "unknown", "complete"];

export function Allocations({ job }: JobPartProps) {
  const status = selected("status");
  const group = selected("group");
  const filter = where({ JobID: job.ID, ClientStatus: status, TaskGroup: group });
  const url = withQuery("/v1/allocations", { namespace: job.Namespace, filter, task_states: false, reverse: true });
  const pages = usePages(url);
  const live = useLive<AllocationStub[]>(pages.url, [topicOf("Allocation", job.ID)]);
  const groups = (job.TaskGroups ?? []).map((one) => one.Name);
  return (
    <>
      <div class="table-tools">
        <QuerySelect label="Status" name="status" all="All statuses" values={STATUSES} />
        <QuerySelect label="Group" name="group" all="All groups" values={groups} />
      </div>
      <Loaded live={live}>{(allocs) => <AllocationTable allocs={allocs} />}</Loaded>
      {pages.bar(live.nextToken)}
    </>
  );
}
