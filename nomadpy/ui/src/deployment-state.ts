/** Interpret a deployment's status and counts. Pure. */
import type { Deployment, DeploymentGroup } from "./api/types.ts";

const ACTIVE = ["running", "paused", "pending", "blocked", "unblocking", "initializing"];

export const isActive = (deployment: Deployment): boolean => ACTIVE.includes(deployment.Status);

export const waitsForPromotion = (group: DeploymentGroup): boolean =>
  group.DesiredCanaries > 0 && !group.Promoted && !group.AutoPromote && group.HealthyAllocs >= group.DesiredCanaries;

/** The healthy and desired allocations of all groups. */
export function progressOf(deployment: Deployment): { healthy: number; desired: number } {
  const groups = Object.values(deployment.TaskGroups ?? {});
  return {
    healthy: groups.reduce((sum, group) => sum + group.HealthyAllocs, 0),
    desired: groups.reduce((sum, group) => sum + group.DesiredTotal, 0),
  };
}
