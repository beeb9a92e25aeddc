/** A database's addresses, members, replication lag and last backup. */
import { usePolled } from "../../api/every.ts";
import { operation } from "../../api/operations.ts";
import { Time } from "../../components/figures.tsx";
import { Box, Facts, Head } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { Mark, Status } from "../../components/status.tsx";
import { type Column, Table } from "../../components/table.tsx";
import { bytes, sentence } from "../../format.ts";
import { splitNamespace } from "../../match.ts";
import { allocationLink, BASE, jobLink, type PageProps } from "../../router.ts";
import { namespaceOr } from "../../session.ts";

interface Member {
  Node: string;
  Alloc: string;
  Role: string;
  State: string;
  Lag: number | null;
  Version: string;
}

interface DatabaseStatus extends Record<"Health" | "Reason" | "Primary" | "Replicas" | "Attached" | "Replication" | "Backups", string> {
  LastBackupTime: number;
  Problems: string[];
  Members: Member[];
}

const COLUMNS: Column<Member>[] = [
  { title: "Node", cell: (member) => <a href={allocationLink(member.Alloc)}>{member.Node}</a> },
  { title: "Role", cell: (member) => <span class="wrap">{member.Role}</span> },
  { title: "State", cell: (member) => <Status status={member.State} /> },
  { title: "Lag", cell: (member) => (member.Lag === null ? "–" : bytes(member.Lag)), right: true },
  { title: "Version", cell: (member) => member.Version, minor: true, right: true },
];

export default function DatabasePage({ params }: PageProps) {
  const { name, namespace: given } = splitNamespace(params["name"] ?? "");
  const namespace = namespaceOr(given);
  const live = usePolled<DatabaseStatus>(operation("database", name, namespace));
  return (
    <>
      <Head title={name} above={[`${BASE}/databases`, "Databases"]} actions={<a class="button" href={jobLink(name, namespace)}>Job and logs</a>}>
        {live.data && <Status status={live.data.Health} />}
        <span>namespace {namespace}</span>
      </Head>
      <Loaded live={live}>
        {(database) => (
          <div class="roomy">
            {[sentence(database.Reason), ...database.Problems].filter(Boolean).map((problem) => (
              <p key={problem} class="notice">
                <Mark tone="warning" />
                <span>{problem}</span>
              </p>
            ))}
            <Box title="PostgreSQL">
              <Facts
                facts={[
                  ["Primary", database.Primary],
                  ["Replicas", database.Replicas],
                  ["Attached jobs", database.Attached || "none"],
                  ["Replication", database.Replication],
                  ["Backups", database.Backups],
                  ["Last backup", <Time ns={database.LastBackupTime} />],
                ]}
              />
            </Box>
            <Box title="Members">
              <Table what="member" rows={database.Members} rowKey={(member) => member.Alloc} columns={COLUMNS} />
            </Box>
            <p class="hint">
              To connect, attach a job, back up, restore or change the primary, see <code>nomadpy postgres -help</code>.
            </p>
          </div>
        )}
      </Loaded>
    </>
  );
}
