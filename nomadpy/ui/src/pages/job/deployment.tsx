/** A deployment's progress and actions, with the old and new allocations side by side. */
import { ArrowRight } from "lucide-preact";
import { allocationState } from "../../allocation-state.ts";
import { path, put } from "../../api/client.ts";
import type { AllocationStub, Deployment } from "../../api/types.ts";
import { Action } from "../../components/dialog.tsx";
import { Bar, Time } from "../../components/figures.tsx";
import { Box } from "../../components/page.tsx";
import { Status } from "../../components/status.tsx";
import { isActive, waitsForPromotion } from "../../deployment-state.ts";
import { plural, sentence, shortId } from "../../format.ts";
import { allocationLink, jobLink } from "../../router.ts";

const MAX_LISTED = 8;

/** `allocs` are the job's current allocations. */
export function DeploymentBox({ deployment, allocs }: { deployment: Deployment; allocs: readonly AllocationStub[] }) {
  const { JobVersion: version } = deployment;
  const active = isActive(deployment);
  const old = allocs.filter((alloc) => alloc.JobVersion !== version);
  const oldVersions = [...new Set(old.map((alloc) => alloc.JobVersion))].sort((a, b) => a - b);
  return (
    <Box title={active ? `Deploying version ${version}` : `Deployment of version ${version}`} tools={active && <Decisions deployment={deployment} />}>
      <p class="facts">
        <Status status={deployment.Status} tone={deployment.Status === "running" ? "progress" : undefined} />
        <span>{sentence(deployment.StatusDescription)}</span>
        <span>
          updated <Time ns={deployment.ModifyTime} />
        </span>
        {version > 0 && <a href={`${jobLink(deployment.JobID, deployment.Namespace)}/versions`}>What changed</a>}
      </p>
      <ul class="rows">
        {Object.entries(deployment.TaskGroups ?? {}).map(([name, group]) => (
          <li key={name}>
            <span class="strong">{name}</span>
            <span class="grow" data-tone={active ? "progress" : "bad"}>
              <Bar part={group.HealthyAllocs / group.DesiredTotal} />
            </span>
            <span>
              {group.HealthyAllocs} of {group.DesiredTotal} healthy
            </span>
            {group.UnhealthyAllocs > 0 && <span class="bad">{group.UnhealthyAllocs} unhealthy</span>}
            {active && deployment.WaitsFor?.[name] && <span class="full hint">{deployment.WaitsFor[name]}</span>}
          </li>
        ))}
      </ul>
      {version > 0 && (
        <div class="versions">
          <Side title={old.length ? `Old: version ${oldVersions.join(", ")}` : "Old version"} allocs={old} />
          <ArrowRight />
          <Side title={`New: version ${version}`} allocs={allocs.filter((alloc) => alloc.JobVersion === version)} />
        </div>
      )}
    </Box>
  );
}

function Side({ title, allocs }: { title: string; allocs: readonly AllocationStub[] }) {
  return (
    <section aria-label={title}>
      <h3>
        {title} <span class="hint">{plural(allocs.length, "allocation")}</span>
      </h3>
      <ul class="rows">
        {allocs.slice(0, MAX_LISTED).map((alloc) => {
          const state = allocationState(alloc);
          const healthy = state.word === "running" && alloc.DeploymentStatus?.Healthy;
          return (
            <li key={alloc.ID}>
              <a href={allocationLink(alloc.ID)}>{alloc.Name}</a>
              {alloc.DeploymentStatus?.Canary && <span class="tag">canary</span>}
              <span class="grow hint">{alloc.NodeName}</span>
              <Status status={healthy ? "healthy" : state.word} tone={state.tone} />
            </li>
          );
        })}
        {allocs.length > MAX_LISTED && <li class="hint">and {allocs.length - MAX_LISTED} more</li>}
      </ul>
    </section>
  );
}

function Decisions({ deployment }: { deployment: Deployment }) {
  const { ID: id, Namespace: namespace } = deployment;
  const groups = Object.values(deployment.TaskGroups ?? {});
  const paused = deployment.Status === "paused";
  return (
    <div class="buttons">
      {groups.some((group) => group.DesiredCanaries > 0 && !group.Promoted && !group.AutoPromote) && (
        <Action
          label="Promote"
          needs="promote-deployment"
          namespace={namespace}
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
        needs="pause-deployment"
        namespace={namespace}
        run={async () => {
          await put(path`/v1/deployment/pause/${id}`, { DeploymentID: id, Pause: !paused });
        }}
      />
      <Action
        label="Fail"
        needs="fail-deployment"
        namespace={namespace}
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
