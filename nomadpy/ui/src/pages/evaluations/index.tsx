/** The scheduler's most recent evaluations, of all jobs. */
import { withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { Time } from "../../components/figures.tsx";
import { JobLinks } from "../../components/links.tsx";
import { Head, Segments } from "../../components/page.tsx";
import { NAMESPACE, ResourceList } from "../../components/resource-list.tsx";
import { Empty } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { shortId } from "../../format.ts";
import { currentQuery, jobLink, setQuery } from "../../router.ts";
import { session } from "../../session.ts";

interface Evaluation extends Record<"ID" | "Namespace" | "JobID" | "Status" | "TriggeredBy", string> {
  FailedTGAllocs?: Record<string, unknown> | null;
  CreateTime: number;
}

const MAX_ROWS = 200;
const STATUSES = [["", "All"], ["blocked", "Blocked"], ["pending", "Pending"], ["failed", "Failed"]] as const;

export default function Evaluations() {
  const status = currentQuery.value.get("status") ?? "";
  // Nomad's CLI links to an evaluation with this parameter.
  const prefix = currentQuery.value.get("currentEval") ?? "";
  const query = { namespace: session.namespace.value, status, prefix, reverse: true, per_page: MAX_ROWS };
  const live = useLive<Evaluation[]>(withQuery("/v1/evaluations", query), ["Evaluation"]);
  return (
    <>
      <Head title="Evaluations">{prefix && `Showing only ${shortId(prefix)}`}</Head>
      <ResourceList<Evaluation>
        what="evaluation"
        live={live}
        rowKey={(row) => row.ID}
        text={(row) => `${row.ID} ${row.JobID} ${row.TriggeredBy}`}
        tools={<Segments label="Status" options={STATUSES} value={prefix || status} choose={(value) => setQuery({ status: value, currentEval: "" })} />}
        order="-Created"
        columns={[
          { title: "Job", cell: (row) => <JobLinks jobs={[row.JobID]} namespace={row.Namespace} /> },
          NAMESPACE,
          { title: "ID", cell: (row) => <code>{shortId(row.ID)}</code>, minor: true },
          {
            title: "Status",
            cell: (row) => (
              <span class="addresses">
                <Status status={row.Status} />
                {(row.Status === "blocked" || Object.keys(row.FailedTGAllocs ?? {}).length > 0) && <a href={`${jobLink(row.JobID, row.Namespace)}/placement`}>Why not placed?</a>}
              </span>
            ),
          },
          { title: "Triggered by", cell: (row) => row.TriggeredBy, minor: true },
          { title: "Created", cell: (row) => <Time ns={row.CreateTime} />, sort: (row) => row.CreateTime, right: true },
        ]}
        empty={<Empty title="No evaluations">Finished ones are garbage collected.</Empty>}
      />
      {live.nextToken && <p class="hint">Only the newest {MAX_ROWS} are included. A job's History tab has all of its own.</p>}
    </>
  );
}
