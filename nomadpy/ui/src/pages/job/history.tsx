/** A job's deployments and evaluations, newest first. */
import { path, withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { topicOf } from "../../api/topics.ts";
import type { Deployment } from "../../api/types.ts";
import { Time } from "../../components/figures.tsx";
import { Box } from "../../components/page.tsx";
import { Empty, Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { type Column, Table } from "../../components/table.tsx";
import { progressOf } from "../../deployment-state.ts";
import { sentence, shortId } from "../../format.ts";
import type { JobPartProps } from "./props.ts";

interface Entry {
  ID: string;
  Status: string;
  StatusDescription?: string;
  CreateTime: number;
}

interface Evaluation extends Entry {
  TriggeredBy: string;
  FailedTGAllocs?: Record<string, unknown> | null;
}

const DEPLOYMENT: Column<Deployment>[] = [
  { title: "Version", cell: (one) => one.JobVersion },
  { title: "Healthy", cell: (one) => `${progressOf(one).healthy}/${progressOf(one).desired}`, minor: true },
];
const EVALUATION: Column<Evaluation>[] = [
  { title: "Triggered by", cell: (one) => one.TriggeredBy },
  { title: "Unplaced groups", cell: (one) => Object.keys(one.FailedTGAllocs ?? {}).join(", "), minor: true },
];

export function History({ job }: JobPartProps) {
  return (
    <>
      <Entries job={job} kind="Deployment" columns={DEPLOYMENT} />
      <Entries job={job} kind="Evaluation" columns={EVALUATION} />
    </>
  );
}

function Entries<T extends Entry>({ job, kind, columns }: Pick<JobPartProps, "job"> & { kind: string; columns: Column<T>[] }) {
  const what = kind.toLowerCase();
  const live = useLive<T[] | null>(withQuery(path`/v1/job/${job.ID}/${what}s`, { namespace: job.Namespace }), [topicOf(kind, job.ID)]);
  return (
    <Box title={`${kind}s`}>
      <Loaded live={live}>
        {(rows) => (
          <Table
            what={what}
            rows={rows ?? []}
            rowKey={(one) => one.ID}
            order="-Created"
            pageRows={15}
            empty={<Empty certain title={`No ${what}s`}>Finished ones are garbage collected.</Empty>}
            columns={[
              { title: "ID", cell: (one) => <code>{shortId(one.ID)}</code>, minor: true },
              { title: "Status", cell: (one) => <Status status={one.Status} tone={one.Status === "running" ? "progress" : undefined} /> },
              ...columns,
              { title: "Description", cell: (one) => <span class="wrap">{sentence(one.StatusDescription ?? "")}</span>, minor: true },
              { title: "Created", cell: (one) => <Time ns={one.CreateTime} />, sort: (one) => one.CreateTime, right: true },
            ]}
          />
        )}
      </Loaded>
    </Box>
  );
}
