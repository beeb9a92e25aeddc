/** List the jobs that make up stacks and databases. */
import { withQuery } from "../api/client.ts";
import { useLive } from "../api/live.ts";
import type { JobStub } from "../api/types.ts";
import { sentence } from "../format.ts";
import { countsOf, stateOf } from "../health.ts";
import { Status } from "./status.tsx";
import type { Column } from "./table.tsx";
import { WithCode } from "./with-code.tsx";

/** The top-level jobs that have a metadata key. */
export const useMarkedJobs = (key: string, namespace: string) =>
  useLive<JobStub[]>(withQuery("/v1/jobs", { namespace, meta: true, filter: `ParentID == "" and "${key}" in Meta` }), ["Job", "JobHealth"]);

export const HEALTH: Column<JobStub> = {
  title: "Health",
  cell: (job) => (
    <>
      <Status status={stateOf(job)} />
      {job.Health && <div class="hint wrap"><WithCode text={sentence(job.Health.Reason) || countsOf(job.Health)} /></div>}
    </>
  ),
};

/** Replaces HEALTH while the list cannot be refreshed. */
export const UNKNOWN_HEALTH: Column<JobStub> = { title: "Health", cell: () => <Status status="unknown" /> };
