/** A job's version history, with diffs and a revert button. */
import { path, put, withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { topicOf } from "../../api/topics.ts";
import type { Deployment, Job } from "../../api/types.ts";
import { Action } from "../../components/dialog.tsx";
import { Time } from "../../components/figures.tsx";
import { Diff } from "../../components/job-diff.tsx";
import { Box } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import type { JobDiff } from "../../job-diff.ts";
import type { JobPartProps } from "./props.ts";

interface Versions {
  Versions: Job[];
  Diffs: JobDiff[] | null;
}

export function Versions({ job }: JobPartProps) {
  const { ID: id, Namespace: namespace } = job;
  const url = withQuery(path`/v1/job/${id}/versions`, { namespace, diffs: true });
  const live = useLive<Versions>(url, [topicOf("Job", id)]);
  const deployments = useLive<Deployment[] | null>(withQuery(path`/v1/job/${id}/deployments`, { namespace }), [topicOf("Deployment", id)]);
  const failed = new Set(deployments.data?.filter((one) => one.Status === "failed").map((one) => one.JobVersion));
  // Enforce the version that the user sees, so that a concurrent change is not overwritten.
  const revert = (version: number, newest: number) => async () => {
    const body = { JobID: id, JobVersion: version, EnforcePriorVersion: newest };
    await put(withQuery(path`/v1/job/${id}/revert`, { namespace }), body);
    return `Reverting ${job.Name} to version ${version}`;
  };
  return (
    <Loaded live={live}>
      {({ Versions: versions, Diffs: diffs }) => (
        <>
          {versions.map((one, at) => (
            <Box
              key={one.Version}
              title={`Version ${one.Version}${one.VersionTag ? `: ${one.VersionTag.Name}` : ""}`}
              tools={
                at > 0 && (
                  <Action label="Revert" name={`Revert to version ${one.Version}`} ask={`Revert to version ${one.Version}?`} run={revert(one.Version, versions[0]!.Version)}>
                    <p>This deploys a copy of it as a new version.</p>
                  </Action>
                )
              }
            >
              <p class="facts">
                <span>
                  submitted <Time ns={one.SubmitTime} />
                </span>
                {one.Stable && <Status status="stable" tone="good" />}
                {failed.has(one.Version) && <Status status="deployment failed" tone="bad" />}
                {one.VersionTag?.Description && <span>{one.VersionTag.Description}</span>}
              </p>
              {diffs?.[at] ? <Diff diff={diffs[at]} same="No changes from the previous version" /> : <p class="quiet">This is the oldest retained version</p>}
            </Box>
          ))}
        </>
      )}
    </Loaded>
  );
}
