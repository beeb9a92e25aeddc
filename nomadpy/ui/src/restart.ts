/** Whether the tasks of an allocation have come back after a restart. Pure. */
import type { Allocation, TaskState } from "./api/types.ts";
import type { Registration } from "./pages/services/types.ts";

type States = Record<string, Pick<TaskState, "State" | "Failed" | "StartedAt">> | null;
type Known = Pick<Allocation, "DesiredStatus" | "ClientStatus"> & { TaskStates: States };

/** gone: the allocation was replaced or stopped during the restart. failed: its tasks will not come back. */
export function afterRestart(before: States, now: Known): "waits" | "runs" | "gone" | "failed" {
  if (now.DesiredStatus !== "run") return "gone";
  const back = Object.entries(before ?? {}).every(([name, old]) => {
    const task = now.TaskStates?.[name];
    if (old.State !== "running") return true;
    // A short task may already have completed successfully.
    return task && task.StartedAt !== old.StartedAt && (task.State === "running" || (task.State === "dead" && !task.Failed));
  });
  if (back) return "runs";
  return ["failed", "lost", "complete"].includes(now.ClientStatus) ? "failed" : "waits";
}

type Instance = Pick<Registration, "AllocID" | "Status" | "Tags">;

/** Whether an allocation has at least `expected` services, and they pass their checks. Tagged ones, such as a database's primary, fail by design. */
export function isServing(id: string, instances: Instance[], expected = 0): boolean {
  const own = instances.filter((row) => row.AllocID === id);
  return own.length >= expected && own.every((row) => !row.Status || row.Tags?.some((tag) => tag.startsWith("nomadpy.health=")));
}
