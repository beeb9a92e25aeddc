/** A node's current and past allocations. */
import { withQuery } from "../../api/client.ts";
import type { PlacedAllocation } from "../../api/cluster-types.ts";
import { type Live, useLive } from "../../api/live.ts";
import { AllocationTable } from "../../components/allocation-table.tsx";
import { Loaded } from "../../components/states.tsx";
import { where } from "../../filter.ts";
import type { NodePartProps } from "./props.ts";

/** Limited to the namespaces that the token can read. */
export function useAllocationsOf(node: string): Live<PlacedAllocation[]> {
  const query = { namespace: "*", resources: true, task_states: false, filter: where({ NodeID: node }) };
  return useLive<PlacedAllocation[]>(withQuery("/v1/allocations", query), ["Allocation"]);
}

export function Allocations({ node }: NodePartProps) {
  return <Loaded live={useAllocationsOf(node.ID)}>{(allocs) => <AllocationTable allocs={allocs} withJob />}</Loaded>;
}
