/** A database's addresses, members, backups and graphs. */
import { usePolled } from "../../api/every.ts";
import { operation } from "../../api/operations.ts";
import { Chart } from "../../components/chart.tsx";
import { Time } from "../../components/figures.tsx";
import { useMarkedJobs } from "../../components/job-columns.tsx";
import { Box, Facts, Head } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { Mark, Status } from "../../components/status.tsx";
import { type Column, Table } from "../../components/table.tsx";
import { WithCode } from "../../components/with-code.tsx";
import { DATABASE_KEY } from "../../filter.ts";
import { bytes, sentence } from "../../format.ts";
import { withLocalTimes } from "../../local-time.ts";
import { splitNamespace } from "../../match.ts";
import { allocationLink, BASE, jobLink, type PageProps } from "../../router.ts";
import { namespaceOr } from "../../session.ts";
import { toneOf } from "../../status.ts";
import { databaseState } from "./state.ts";

interface Member {
  Node: string;
  Alloc: string;
  Role: string;
  State: string;
  Lag: number | null;
  Version: string;
}

interface Query extends Record<"Database" | "Application" | "State" | "Text", string> {
  PID: number;
  Seconds: number;
  BlockedBy: number[];
}

interface DatabaseStatus extends Record<"Health" | "Reason" | "Primary" | "Replicas" | "Attached" | "Replication" | "Backups", string> {
  LastBackupTime: number;
  Problems: string[];
  Members: Member[];
  Queries: Query[];
  Restorable: { Start: string; End: string; Open: boolean }[];
  LastFailoverTime: number;
  Databases: string[];
  Connections: number | null;
  ConnectionLimit: number | null;
}

interface History extends Record<"Connections" | "Size" | "Lag", (number | null)[]> {
  Times: number[];
}

const columns = (isOutdated: boolean): Column<Member>[] => [
  { title: "Node", cell: (member) => <a href={allocationLink(member.Alloc)}>{member.Node}</a> },
  { title: "Role", cell: (member) => <span class="wrap">{member.Role}</span> },
  { title: "State", cell: (member) => <Status status={member.State} tone={isOutdated ? "unknown" : toneOf(member.State)} /> },
  { title: "Lag", cell: (member) => (member.Lag === null ? "–" : bytes(member.Lag)), right: true },
  { title: "Version", cell: (member) => member.Version, minor: true, right: true },
];

const QUERY_COLUMNS: Column<Query>[] = [
  { title: "PID", cell: (query) => query.PID },
  { title: "Database", cell: (query) => query.Database, minor: true },
  { title: "Application", cell: (query) => query.Application || "–", minor: true },
  { title: "State", cell: (query) => <span class="wrap">{query.BlockedBy.length ? `waiting for ${query.BlockedBy.join(", ")}` : query.State}</span> },
  { title: "For", cell: (query) => `${query.Seconds}s`, right: true },
  { title: "Query", cell: (query) => <code class="wrap">{query.Text}</code> },
];

function Graphs({ name, namespace }: { name: string; namespace: string }) {
  const live = usePolled<History>(operation("database-history", name, namespace), 30_000);
  return (
    <Box title="Last 24 hours">
      <Loaded live={live}>
        {(history) =>
          history.Times.length > 1 ? (
            <div class="columns">
              <Chart title="Connections" times={history.Times} values={history.Connections} show={String} />
              <Chart title="Size" times={history.Times} values={history.Size} show={bytes} />
              {history.Lag.some((lag) => lag !== null) && <Chart title="Replication lag" times={history.Times} values={history.Lag} show={bytes} />}
            </div>
          ) : (
            <p class="quiet">Nothing has been recorded yet. The primary takes a sample every 30 seconds.</p>
          )
        }
      </Loaded>
    </Box>
  );
}

export default function DatabasePage({ params }: PageProps) {
  const { name, namespace: given } = splitNamespace(params["name"] ?? "");
  const namespace = namespaceOr(given);
  const live = usePolled<DatabaseStatus>(operation("database", name, namespace));
  const jobs = useMarkedJobs(DATABASE_KEY, namespace);
  const reported = jobs.error ? undefined : jobs.data?.find((job) => job.ID === name)?.Health;
  const polled = live.error ? undefined : live.data;
  const health = databaseState(polled && { state: polled.Health, reason: polled.Reason }, reported ? { state: reported.State, reason: reported.Reason } : undefined);
  return (
    <>
      <Head title={name} above={[`${BASE}/databases`, "Databases"]} actions={<a class="button" href={jobLink(name, namespace)}>Job and logs</a>}>
        {live.data && <Status status={health.state} />}
        <span>namespace {namespace}</span>
      </Head>
      <Loaded live={live}>
        {(database) => (
          <div class="roomy">
            {/* A member's problem is often also the reason for the database's health. */}
            {[sentence(health.reason), ...database.Problems.filter((problem) => !health.reason || !problem.endsWith(health.reason))].filter(Boolean).map((problem) => (
              <p key={problem} class="notice">
                <Mark tone="warning" />
                <span><WithCode text={problem} /></span>
              </p>
            ))}
            {database.Queries.length > 0 && (
              <Box title="Slow and waiting queries">
                <Table what="query" rows={database.Queries} rowKey={(query) => String(query.PID)} columns={QUERY_COLUMNS} />
              </Box>
            )}
            <Box title="PostgreSQL">
              <Facts
                facts={[
                  ["Primary", database.Primary],
                  ["Replicas", database.Replicas],
                  ["Attached jobs", database.Attached || "none"],
                  ["SQL databases", database.Databases.join(", ")],
                  ["Connections", database.Connections === null ? "–" : `${database.Connections} of ${database.ConnectionLimit}`],
                  ["Last failover", <Time ns={database.LastFailoverTime} />],
                  ["Replication", database.Replication],
                  ["Backups", database.Backups],
                  ["Last backup", <Time ns={database.LastBackupTime} />],
                  ["Restorable", database.Restorable.map((period) => withLocalTimes(`${period.Start} to ${period.Open ? "now" : period.End}`)).join(", ") || "–"],
                ]}
              />
            </Box>
            <Box title="Members">
              <Table what="member" rows={database.Members} rowKey={(member) => member.Alloc} columns={columns(health.isOutdated)} />
            </Box>
            <Graphs name={name} namespace={namespace} />
            <p class="hint">
              To connect, attach a job, back up, restore or change the primary, see <code>nomadpy postgres -help</code>.
            </p>
          </div>
        )}
      </Loaded>
    </>
  );
}
