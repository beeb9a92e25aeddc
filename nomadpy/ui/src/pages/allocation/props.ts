/** What each tab of the allocation page receives. */
import type { Allocation } from "../../api/types.ts";

export interface AllocationPartProps {
  alloc: Allocation;
  /** The task selected in the URL, or the first one. */
  task: string;
}
