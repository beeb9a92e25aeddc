/** A batch job's runs, which outlive the jobs and allocations that did the work. */
import type { ComponentChildren } from "preact";
import { path, withQuery } from "../../api/client.ts";
import { BLOCKING, useLive } from "../../api/live.ts";
import { elapsed, lacksRuns, type Run, STATES, stateLabel } from "../../api/runs.ts";
import type { Job } from "../../api/types.ts";
import { Time } from "../../components/figures.tsx";
import { Box } from "../../components/page.tsx";
import { QuerySelect, selected } from "../../components/query-select.tsx";
import { usePages } from "../../components/server-pages.tsx";
import { Empty, Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { Table } from "../../components/table.tsx";
import { shortId } from "../../format.ts";
import { runLink } from "../../router.ts";

const PAGE_ROWS = 10;

/** fallback: shown if the job has no recorded runs, such as those from before an upgrade. */
export function Runs({ job, fallback }: { job: Job; fallback: ComponentChildren }) {
  const state = selected("state");
  const pages = usePages(withQuery(path`/v1/job/${job.ID}/runs`, { namespace: job.Namespace, state }), PAGE_ROWS);
  const live = useLive<Run[]>(pages.url, [BLOCKING]);
  if (lacksRuns(live.error) || (live.data?.length === 0 && !state)) return <>{fallback}</>;
  return (
    <Box title="Runs" tools={<QuerySelect label="State" name="state" all="All states" values={STATES} />}>
      <Loaded live={live}>
        {(runs) => (
          <Table
            what="run"
            rows={runs}
            rowKey={(run) => run.ID}
            empty={<Empty certain title={`No ${stateLabel(state)} runs`} />}
            columns={[
              { title: "Run", cell: (run) => <a href={runLink(run.ID)}>{shortId(run.ID)}</a> },
              { title: "State", cell: (run) => <Status status={stateLabel(run.State)} /> },
              { title: "Details", cell: (run) => <span class="wrap quiet">{details(run)}</span>, minor: true },
              { title: "Submitted", cell: (run) => <Time ns={run.SubmitTime} /> },
              { title: "Duration", cell: elapsed, right: true, minor: true },
            ]}
          />
        )}
      </Loaded>
      {pages.bar(live.nextToken)}
    </Box>
  );
}

function details(run: Run): string {
  if (run.QueuePosition) return `Position ${run.QueuePosition} in the queue`;
  return run.Reason || (run.Inputs[0]?.Name ?? "");
}
