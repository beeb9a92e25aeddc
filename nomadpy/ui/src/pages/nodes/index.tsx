/** The node list. */
import { withQuery } from "../../api/client.ts";
import type { NodeRow } from "../../api/cluster-types.ts";
import { useLive } from "../../api/live.ts";
import { Head } from "../../components/page.tsx";
import { Empty, Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { type Column, Table } from "../../components/table.tsx";
import { room } from "../../capacity.ts";
import { mebibytes, megahertz } from "../../format.ts";
import { nodeState } from "../../node-state.ts";
import { BASE, nodeLink } from "../../router.ts";

const drivers = (node: NodeRow): string =>
  Object.entries(node.Drivers ?? {})
    .filter(([, driver]) => driver.Detected && driver.Healthy)
    .map(([name]) => name)
    .sort()
    .join(", ");
const roomOf = (node: NodeRow) => room(node.NodeResources, node.ReservedResources);

const COLUMNS: Column<NodeRow>[] = [
  {
    title: "Name",
    cell: (node) => (
      <a class="strong wrap" href={nodeLink(node.ID)}>
        {node.Name}
      </a>
    ),
    sort: (node) => node.Name,
  },
  {
    title: "Status",
    cell: (node) => {
      const state = nodeState(node);
      return <Status status={state.word} tone={state.tone} />;
    },
    sort: (node) => nodeState(node).word,
  },
  { title: "CPU", cell: (node) => megahertz(roomOf(node).cpu), sort: (node) => roomOf(node).cpu, right: true },
  { title: "Memory", cell: (node) => mebibytes(roomOf(node).memory), sort: (node) => roomOf(node).memory, right: true },
  { title: "Datacenter", cell: (node) => node.Datacenter, sort: (node) => node.Datacenter, minor: true },
  { title: "Pool", cell: (node) => node.NodePool, sort: (node) => node.NodePool, minor: true },
  { title: "Drivers", cell: (node) => <span class="wrap">{drivers(node)}</span>, minor: true },
];

export default function Nodes() {
  const live = useLive<NodeRow[]>(withQuery("/v1/nodes", { resources: true }), ["Node"]);
  return (
    <>
      <Head
        title="Nodes"
        actions={
          <a class="button" href={`${BASE}/topology`}>
            Topology
          </a>
        }
      />
      <Loaded live={live}>
        {(nodes) => (
          <Table
            what="node"
            rows={nodes}
            columns={COLUMNS}
            rowKey={(node) => node.ID}
            text={(node) =>
              [node.ID, node.Name, node.Address, node.Datacenter, node.NodePool, node.NodeClass, nodeState(node).word, drivers(node)].join(" ")
            }
            order="Name"
            empty={
              <Empty title="No nodes yet">
                To add a node, start an agent with <code>client {"{ enabled = true }"}</code> and a server address in its configuration.
              </Empty>
            }
          />
        )}
      </Loaded>
    </>
  );
}
