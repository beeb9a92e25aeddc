/** A deployment's progress, what it is waiting for, and its actions. */
import { path, put } from "../../api/client.ts";
import type { Deployment, DeploymentGroup } from "../../api/types.ts";
import { Action } from "../../components/dialog.tsx";
import { Time } from "../../components/figures.tsx";
import { Box } from "../../components/page.tsx";
import { Status } from "../../components/status.tsx";
import { shortId } from "../../format.ts";

const ACTIVE = ["running", "paused", "pending", "blocked", "unblocking", "initializing"];

export const isActive = (deployment: Deployment): boolean => ACTIVE.includes(deployment.Status);

export const waitsForPromotion = (group: DeploymentGroup): boolean =>
  group.DesiredCanaries > 0 && !group.Promoted && group.HealthyAllocs >= group.DesiredCanaries;

export function DeploymentBox({ deployment }: { deployment: Deployment }) {
  const groups = Object.entries(deployment.TaskGroups ?? {});
  const active = isActive(deployment);
  return (
    <Box
      title={active ? `Deploying version ${deployment.JobVersion}` : `Deployment of version ${deployment.JobVersion}`}
      tools={active && <Decisions deployment={deployment} />}
    >
      <p class="facts">
        <Status status={deployment.Status} />
        <span>{deployment.StatusDescription}</span>
        <span>
          updated <Time ns={deployment.ModifyTime} />
        </span>
      </p>
      {active && (
        <ul class="progress">
          {groups.map(([name, group]) => (
            <li key={name}>
              <label for={`progress-${name}`}>{name}</label>
              <progress id={`progress-${name}`} max={group.DesiredTotal || 1} value={group.HealthyAllocs} />
              <span>{deployment.WaitsFor?.[name] ?? `${group.HealthyAllocs} of ${group.DesiredTotal} healthy`}</span>
              {group.UnhealthyAllocs > 0 && <span class="bad">{group.UnhealthyAllocs} unhealthy</span>}
            </li>
          ))}
        </ul>
      )}
    </Box>
  );
}

function Decisions({ deployment }: { deployment: Deployment }) {
  const { ID: id } = deployment;
  const groups = Object.values(deployment.TaskGroups ?? {});
  const paused = deployment.Status === "paused";
  return (
    <div class="buttons">
      {groups.some((group) => group.DesiredCanaries > 0 && !group.Promoted) && (
        <Action
          label="Promote"
          primary
          disabled={!groups.some(waitsForPromotion)}
          run={async () => {
            await put(path`/v1/deployment/promote/${id}`, { DeploymentID: id, All: true });
            return "Promoted the canaries. Updating the remaining allocations";
          }}
        />
      )}
      <Action
        label={paused ? "Resume" : "Pause"}
        run={async () => {
          await put(path`/v1/deployment/pause/${id}`, { DeploymentID: id, Pause: !paused });
        }}
      />
      <Action
        label="Fail"
        danger
        ask={`Fail deployment ${shortId(id)}?`}
        run={async () => {
          await put(path`/v1/deployment/fail/${id}`, {});
          return "Marked the deployment as failed";
        }}
      >
        <p>
          {groups.some((group) => group.AutoRevert)
            ? "The job will roll back to its last stable version."
            : "The rollout will stop. Canaries will be stopped, and other new allocations will keep running."}
        </p>
      </Action>
    </div>
  );
}
