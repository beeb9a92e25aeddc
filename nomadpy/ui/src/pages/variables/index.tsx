/** Browse variables by path. Items are fetched only when a variable is opened. */
import { KeyRound } from "lucide-preact";
import { withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { Time } from "../../components/figures.tsx";
import { Head } from "../../components/page.tsx";
import { Empty, Loaded } from "../../components/states.tsx";
import { type Column, Table } from "../../components/table.tsx";
import { plural } from "../../format.ts";
import { allows } from "../../permissions.ts";
import { BASE, currentQuery, variableLink } from "../../router.ts";
import { EVERY, session } from "../../session.ts";
import { Trail } from "./trail.tsx";
import { levelOf, type VariableRow } from "./tree.ts";

type Row = { folder: { name: string; path: string; count: number } } | { variable: VariableRow; name: string };

const folderLink = (path: string): string => withQuery(`${BASE}/variables`, { path });

const COLUMNS: Column<Row>[] = [
  {
    title: "Name",
    cell: (row) =>
      "folder" in row ? (
        <a class="strong wrap" href={folderLink(row.folder.path)}>
          {row.folder.name}
        </a>
      ) : (
        <a class="wrap" href={variableLink(row.variable.Path, row.variable.Namespace)}>
          {row.name}
        </a>
      ),
  },
  {
    title: "Modified",
    cell: (row) => ("folder" in row ? <span class="quiet">{plural(row.folder.count, "variable")}</span> : <Time ns={row.variable.ModifyTime} />),
  },
];
const NAMESPACE: Column<Row> = { title: "Namespace", cell: (row) => ("folder" in row ? "" : row.variable.Namespace), minor: true };

export default function Variables() {
  const namespace = session.namespace.value;
  const folder = currentQuery.value.get("path") ?? "";
  const live = useLive<VariableRow[]>(withQuery("/v1/vars", { namespace }), ["Variable"]);
  return (
    <>
      <Head
        title="Variables"
        actions={
          allows("variables:write") && (
            <a class="button primary" href={withQuery(`${BASE}/variables/new`, { path: folder })}>
              New variable
            </a>
          )
        }
      />
      {folder && <Trail path={folder} />}
      <Loaded live={live}>
        {(found) => {
          const level = levelOf(found, folder);
          const rows: Row[] = [
            ...level.folders.map((one) => ({ folder: one })),
            ...level.variables.map((variable) => ({ variable, name: variable.Path.slice(folder.length) })),
          ];
          return (
            <Table
              what="path"
              rows={rows}
              rowKey={(row) => ("folder" in row ? row.folder.path : `${row.variable.Namespace} ${row.variable.Path}`)}
              text={(row) => ("folder" in row ? row.folder.name : row.name)}
              columns={namespace === EVERY ? [...COLUMNS.slice(0, 1), NAMESPACE, ...COLUMNS.slice(1)] : COLUMNS}
              empty={
                <Empty icon={KeyRound} title={folder ? "No variables under this path" : "No variables"}>
                  Variables store configuration and secrets for jobs. You can see the paths where your token has <code>list</code>.
                </Empty>
              }
            />
          );
        }}
      </Loaded>
    </>
  );
}
