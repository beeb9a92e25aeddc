/** The host volume list. */
import { HardDrive } from "lucide-preact";
import { withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { Time } from "../../components/figures.tsx";
import { NodeLink } from "../../components/links.tsx";
import { Head } from "../../components/page.tsx";
import { Empty, Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { type Column, Table } from "../../components/table.tsx";
import { bytes } from "../../format.ts";
import { to } from "../../router.ts";
import { EVERY, session } from "../../session.ts";
import { Copies } from "./copies.tsx";

interface Row {
  ID: string;
  Name: string;
  Namespace: string;
  PluginID: string;
  NodeID: string;
  CapacityBytes: number;
  State: string;
  ModifyTime: number;
}

const COLUMNS: Column<Row>[] = [
  {
    title: "Name",
    cell: (row) => (
      <a class="strong wrap" href={to`/storage/volumes/${`${row.ID}@${row.Namespace}`}`}>
        {row.Name}
      </a>
    ),
    sort: (row) => row.Name,
  },
  { title: "Status", cell: (row) => <Status status={row.State} />, sort: (row) => row.State },
  { title: "Size", cell: (row) => (row.CapacityBytes ? bytes(row.CapacityBytes) : "–"), sort: (row) => row.CapacityBytes, right: true },
  {
    title: "Node",
    cell: (row) => <NodeLink id={row.NodeID} />,
    minor: true,
  },
  { title: "Created by", cell: (row) => row.PluginID || "registered", sort: (row) => row.PluginID, minor: true },
  { title: "Modified", cell: (row) => <Time ns={row.ModifyTime} />, sort: (row) => row.ModifyTime, minor: true },
];
const NAMESPACE: Column<Row> = { title: "Namespace", cell: (row) => row.Namespace, sort: (row) => row.Namespace, minor: true };

export default function Volumes() {
  const namespace = session.namespace.value;
  const live = useLive<Row[]>(withQuery("/v1/volumes", { type: "host", namespace }), ["HostVolume"]);
  return (
    <>
      <Head title="Host volumes" />
      <Loaded live={live}>
        {(rows) => (
          <Table
            what="volume"
            rows={rows}
            rowKey={(row) => row.ID}
            text={(row) => `${row.ID} ${row.Name} ${row.Namespace} ${row.PluginID} ${row.State}`}
            columns={namespace === EVERY ? [...COLUMNS.slice(0, 1), NAMESPACE, ...COLUMNS.slice(1)] : COLUMNS}
            order="Name"
            empty={
              <Empty icon={HardDrive} title="No volumes">
                Run <code>nomadpy volume init</code> to write a sample specification, then <code>nomadpy volume create FILE</code> to create the volume. You can see volumes in namespaces where your token has <code>host-volume-read</code>.
              </Empty>
            }
          />
        )}
      </Loaded>
      <Copies />
    </>
  );
}
