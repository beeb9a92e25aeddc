/** The jobs that a periodic or parameterized job has started. */
import { withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { topicOf } from "../../api/topics.ts";
import type { Job, JobHealth, JobStub } from "../../api/types.ts";
import { Time } from "../../components/figures.tsx";
import { Box } from "../../components/page.tsx";
import { usePages } from "../../components/server-pages.tsx";
import { Empty, Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { Table } from "../../components/table.tsx";
import { duration } from "../../format.ts";
import { severity, stateOf } from "../../health.ts";
import { jobLink } from "../../router.ts";

export function Children({ job, lastRun }: { job: Job; lastRun: JobHealth["LastRun"] | undefined }) {
  // Child names contain their launch time, so reverse name order is newest first.
  const query = { namespace: job.Namespace, prefix: `${job.ID}/`, reverse: true };
  const pages = usePages(withQuery("/v1/jobs", query));
  const live = useLive<JobStub[]>(pages.url, ["Job", topicOf("JobHealth", job.ID)]);
  return (
    <Box title="Runs">
      {lastRun && (
        <p class="facts">
          <span>Last finished run:</span>
          <Status status={lastRun.State} />
          <Time ns={lastRun.FinishTime} />
          <span>{lastRun.Reason}</span>
        </p>
      )}
      <Loaded live={live}>
        {(jobs) => (
          <Table
            what="run"
            rows={jobs.filter((one) => one.ParentID === job.ID)}
            rowKey={(one) => one.ID}
            pageRows={10}
            order="-Started"
            text={(one) => one.ID}
            empty={
              <Empty certain title={lastRun ? "Earlier runs were garbage collected" : "No runs yet"}>
                {job.Periodic ? "It will run on schedule, or you can select Run now." : "Select Dispatch to start a run."}
              </Empty>
            }
            columns={[
              {
                title: "Run",
                cell: (one) => (
                  <a class="wrap" href={jobLink(one.ID, one.Namespace)}>
                    {one.ID.slice(job.ID.length + 1)}
                  </a>
                ),
                sort: (one) => one.ID,
              },
              { title: "Result", cell: (one) => <Status status={stateOf(one)} />, sort: (one) => severity(stateOf(one)) },
              { title: "Details", cell: (one) => <span class="wrap quiet">{one.Health?.Reason}</span>, minor: true },
              { title: "Started", cell: (one) => <Time ns={one.SubmitTime} />, sort: (one) => one.SubmitTime },
              { title: "Duration", cell: (one) => elapsed(one), right: true, minor: true },
              { title: "Logs", silent: true, right: true, cell: (one) => <a href={`${jobLink(one.ID, one.Namespace)}/logs`}>Logs</a> },
            ]}
          />
        )}
      </Loaded>
      {pages.bar(live.nextToken)}
    </Box>
  );
}

function elapsed({ Health: health, SubmitTime: startNs }: JobStub): string {
  return health && ["succeeded", "failed"].includes(health.State) ? duration((health.Since - startNs) / 1e9) : "";
}
