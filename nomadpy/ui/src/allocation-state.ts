/** Summarize an allocation's state in one word. Pure. */
import type { AllocationStub } from "./api/types.ts";
import type { Tone } from "./status.ts";

type Known = Pick<AllocationStub, "ClientStatus" | "DesiredStatus" | "DeploymentStatus">;

export function allocationState(alloc: Known): { word: string; tone: Tone } {
  const status = alloc.ClientStatus;
  if (status === "running") {
    if (alloc.DesiredStatus !== "run") return { word: "stopping", tone: "progress" };
    if (alloc.DeploymentStatus?.Healthy === false) return { word: "unhealthy", tone: "bad" };
    return { word: "running", tone: "good" };
  }
  if (status === "pending") return { word: "pending", tone: "progress" };
  if (status === "complete") return { word: alloc.DesiredStatus === "run" ? "complete" : "stopped", tone: "ended" };
  if (status === "failed" || status === "lost") return { word: status, tone: "bad" };
  return { word: status || "unknown", tone: "unknown" };
}

/** Whether it still counts toward its job: it is running or pending, or it failed and has not been replaced. */
export const isCurrent = (alloc: Known & Pick<AllocationStub, "NextAllocation">): boolean =>
  alloc.DesiredStatus === "run" ? !alloc.NextAllocation : alloc.ClientStatus === "running";
