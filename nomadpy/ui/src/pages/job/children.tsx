/** The jobs that a periodic or parameterized job has started. */
import { withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import type { Job, JobStub } from "../../api/types.ts";
import { Time } from "../../components/figures.tsx";
import { Box } from "../../components/page.tsx";
import { usePages } from "../../components/server-pages.tsx";
import { Empty, Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { Table } from "../../components/table.tsx";
import { stateOf } from "../../job-state.ts";
import { jobLink } from "../../router.ts";

export function Children({ job }: { job: Job }) {
  // Child names contain their launch time, so reverse name order is newest first.
  const query = { namespace: job.Namespace, prefix: `${job.ID}/`, reverse: true };
  const pages = usePages(withQuery("/v1/jobs", query));
  const live = useLive<JobStub[]>(pages.url, ["Job", "JobHealth"]);
  return (
    <Box title="Runs">
      <Loaded live={live}>
        {(jobs) => (
          <Table
            what="run"
            rows={jobs.filter((one) => one.ParentID === job.ID)}
            rowKey={(one) => one.ID}
            pageRows={100}
            order="-Started"
            text={(one) => one.ID}
            empty={
              <Empty title="No runs yet">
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
              { title: "Status", cell: (one) => <Status status={stateOf(one)} />, sort: stateOf },
              { title: "Reason", cell: (one) => <span class="wrap">{one.Health?.Reason}</span>, minor: true },
              { title: "Started", cell: (one) => <Time ns={one.SubmitTime} />, sort: (one) => one.SubmitTime },
            ]}
          />
        )}
      </Loaded>
      {pages.bar(live.nextToken)}
    </Box>
  );
}
