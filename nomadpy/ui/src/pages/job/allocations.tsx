/** A job's allocations, paginated by the server because there can be tens of thousands. */
import { withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { topicOf } from "../../api/topics.ts";
import type { AllocationStub } from "../../api/types.ts";
import { AllocationTable } from "../../components/allocation-table.tsx";
import { Loaded } from "../../components/states.tsx";
import { usePages } from "../../components/server-pages.tsx";
import { where } from "../../filter.ts";
import { currentQuery, setQuery } from "../../router.ts";
import type { JobPartProps } from "./props.ts";

const STATUSES = ["running", "pending", "failed", "lost", "unknown", "complete"];

export function Allocations({ job }: JobPartProps) {
  const status = currentQuery.value.get("status") ?? "";
  const group = currentQuery.value.get("group") ?? "";
  const filter = where({ JobID: job.ID, ClientStatus: status, TaskGroup: group });
  const url = withQuery("/v1/allocations", { namespace: job.Namespace, filter, task_states: false, reverse: true });
  const pages = usePages(url);
  const live = useLive<AllocationStub[]>(pages.url, [topicOf("Allocation", job.ID)]);
  const groups = (job.TaskGroups ?? []).map((one) => one.Name);
  return (
    <>
      <div class="table-tools">
        <Choice label="Status" name="status" all="All statuses" values={STATUSES} value={status} />
        {groups.length > 1 && <Choice label="Group" name="group" all="All groups" values={groups} value={group} />}
      </div>
      <Loaded live={live}>{(allocs) => <AllocationTable allocs={allocs} />}</Loaded>
      {pages.bar(live.nextToken)}
    </>
  );
}

interface ChoiceProps {
  label: string;
  name: string;
  all: string;
  values: string[];
  value: string;
}

function Choice({ label, name, all, values, value }: ChoiceProps) {
  return (
    <select aria-label={label} value={value} onChange={(event) => setQuery({ [name]: event.currentTarget.value })}>
      <option value="">{all}</option>
      {values.map((one) => (
        <option key={one} value={one}>
          {one}
        </option>
      ))}
    </select>
  );
}
