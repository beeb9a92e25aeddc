/** A job's releases, with diffs and revert buttons. Versions that only scale, stop or redeploy a release are folded into it. */
import { path, put, withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { operation } from "../../api/operations.ts";
import { topicOf } from "../../api/topics.ts";
import type { Deployment, Job } from "../../api/types.ts";
import { announce } from "../../components/announce.tsx";
import { Action } from "../../components/dialog.tsx";
import { Time } from "../../components/figures.tsx";
import { DiffLines } from "../../components/diff-lines.tsx";
import { Warning } from "../../components/form.tsx";
import { Box } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { plural, sentence } from "../../format.ts";
import { diffLines, type JobDiff } from "../../job-diff.ts";
import { isWorkerPool, type JobPartProps } from "./props.ts";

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
    const { Warnings: warnings } = await put<{ Warnings: string }>(withQuery(path`/v1/job/${id}/revert`, { namespace }), body);
    if (warnings) announce(warnings, "note");
    return `Reverting ${job.Name} to version ${version}`;
  };
  const grouping = useLive<{ Releases: number[][]; Detaches: Record<number, string[]> }>(operation("job-releases", id, namespace), [topicOf("Job", id)]);
  if (!grouping.data && !grouping.error) return <p class="quiet loading">Loading…</p>;
  /** The first version of a version's release. */
  const releaseOf = ({ Version: version }: Job) => grouping.data?.Releases.find((release) => release.includes(version))?.at(-1) ?? version;
  return (
    <Loaded live={live}>
      {({ Versions: versions, Diffs: diffs }) => {
        const newest = versions[0]!.Version;
        const revertButton = ({ Version: version }: Job) =>
          version !== newest &&
          !isWorkerPool(job) && (
            <Action label="Revert" needs="revert-job" namespace={namespace} name={`Revert to version ${version}`} ask={`Revert to version ${version}?`} run={revert(version, newest)}>
              <p>This deploys a copy of it as a new version, including its counts.</p>
              {failed.has(version) && <Warning text={`The deployment of version ${version} failed.`} />}
              {grouping.data?.Detaches[version]?.map((warning) => (
                <p key={warning} class="failure after">
                  {sentence(warning)}
                </p>
              ))}
            </Action>
          );
        const changes = (version: Job) => {
          const diff = diffs?.[versions.indexOf(version)];
          return (
            <>
              <p class="facts after-text">
                <span>
                  submitted <Time ns={version.SubmitTime} />
                </span>
                {version.Stable && <Status status="stable" tone="good" />}
                {failed.has(version.Version) && <Status status="deployment failed" tone="bad" />}
                {version.VersionTag?.Description && <span>{version.VersionTag.Description}</span>}
              </p>
              {diff ? <DiffLines lines={diffLines(diff)} same="No changes from the previous version" /> : <p class="quiet">This is the oldest retained version</p>}
            </>
          );
        };
        return (
          <>
            {grouping.error && <p class="stale">Versions could not be grouped into releases: {grouping.error.message}</p>}
            {[...new Set(versions.map(releaseOf))].map((release, at) => {
              const later = versions.filter((version) => releaseOf(version) === release);
              const first = later.pop()!;
              return (
                <Box key={release} title={titleOf(first) + (at ? "" : " (current release)")} tools={revertButton(first)}>
                  {changes(first)}
                  {later.length > 0 && (
                    <details class="folded">
                      <summary>Scaled, stopped or redeployed {plural(later.length, "time")}</summary>
                      {later.map((version) => (
                        <Box key={version.Version} title={titleOf(version)} tools={revertButton(version)}>
                          {changes(version)}
                        </Box>
                      ))}
                    </details>
                  )}
                </Box>
              );
            })}
          </>
        );
      }}
    </Loaded>
  );
}

const titleOf = (job: Job): string => `Version ${job.Version}${job.VersionTag ? `: ${job.VersionTag.Name}` : ""}`;
