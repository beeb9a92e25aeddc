/** The node list. */
import { Cpu } from "lucide-preact";
import { withQuery } from "../../api/client.ts";
import type { ClusterStatus, NodeRow } from "../../api/cluster-types.ts";
import { useLive } from "../../api/live.ts";
import { latest, useUsage } from "../../api/usage.ts";
import { Bar, Expiry } from "../../components/figures.tsx";
import { Head } from "../../components/page.tsx";
import { QuerySelect, selected } from "../../components/query-select.tsx";
import { Empty, Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { type Column, Table } from "../../components/table.tsx";
import { room } from "../../capacity.ts";
import { bytes, megahertz } from "../../format.ts";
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
  { title: "Datacenter", cell: (node) => node.Datacenter, sort: (node) => node.Datacenter, minor: true },
  { title: "Pool", cell: (node) => node.NodePool, sort: (node) => node.NodePool, extra: true },
  { title: "Drivers", cell: (node) => <span class="wrap">{drivers(node)}</span>, extra: true },
];

/** Fetching usage contacts every node, so large clusters show it only on each node's page. */
const MAX_NODES_WITH_USAGE = 200;

export default function Nodes() {
  const live = useLive<NodeRow[]>(withQuery("/v1/nodes", { resources: true }), ["Node"]);
  const status = useLive<ClusterStatus>("/v1/cluster/status", ["Node"]);
  const small = live.data !== undefined && live.data.length <= MAX_NODES_WITH_USAGE;
  const usage = useUsage(small ? { by: "node", since: "30m", points: 30, metric: ["CPUMHz", "MemoryBytes", "Tasks"] } : null);
  const agents = new Map((status.data?.Clients ?? []).map((one) => [one.ID, one]));
  const metrics = new Map(usage.data?.Series.map((one) => [one.NodeID, one.Metrics]));
  const used = (node: NodeRow, metric: string, capacity: number, show: (value: number) => string) => {
    const value = latest(metrics.get(node.ID)?.[metric] ?? []);
    if (value === undefined) return show(capacity);
    return (
      <>
        <span class="hint">
          {show(value)} of {show(capacity)}
        </span>
        <Bar part={value / capacity} warnWhenFull />
      </>
    );
  };
  const columns: Column<NodeRow>[] = [
    ...COLUMNS.slice(0, 2),
    { title: "CPU", cell: (node) => used(node, "CPUMHz", roomOf(node).cpu, megahertz), sort: (node) => roomOf(node).cpu },
    { title: "Memory", cell: (node) => used(node, "MemoryBytes", roomOf(node).memory * 2 ** 20, bytes), sort: (node) => roomOf(node).memory, minor: true },
    { title: "Tasks", cell: (node) => latest(metrics.get(node.ID)?.["Tasks"] ?? [])?.toFixed(), right: true, minor: true },
    { title: "Address", cell: (node) => <code>{node.Address}</code>, sort: (node) => node.Address, extra: true },
    ...COLUMNS.slice(2),
    { title: "Version", cell: (node) => agents.get(node.ID)?.Version, sort: (node) => agents.get(node.ID)?.Version, minor: true },
    { title: "Certificate expires", cell: (node) => agents.has(node.ID) && <Expiry time={agents.get(node.ID)?.Expiry?.Certificate} />, extra: true },
  ];
  const filters: [name: string, label: string, all: string, value: (node: NodeRow) => string][] = [
    ["status", "Status", "All statuses", (node) => nodeState(node).word],
    ["pool", "Node pool", "All node pools", (node) => node.NodePool],
    ["datacenter", "Datacenter", "All datacenters", (node) => node.Datacenter],
    ["class", "Class", "All classes", (node) => node.NodeClass],
    ["version", "Version", "All versions", (node) => agents.get(node.ID)?.Version ?? ""],
  ];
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
            rows={nodes.filter((node) => filters.every(([name, , , value]) => !selected(name) || value(node) === selected(name)))}
            tools={filters.map(([name, label, all, value]) => (
              <QuerySelect key={name} name={name} label={label} all={all} values={nodes.map(value)} />
            ))}
            columns={columns}
            inUrl
            rowKey={(node) => node.ID}
            text={(node) =>
              [node.ID, node.Name, node.Address, node.Datacenter, node.NodePool, node.NodeClass, nodeState(node).word, drivers(node)].join(" ")
            }
            order="Name"
            empty={
              nodes.length ? (
                <Empty certain title="No nodes match these filters" />
              ) : (
                <Empty icon={Cpu} title="No nodes yet">
                  To add a node, run <code>nomadpy cluster token create</code>, and then the command that it prints on the new host.
                </Empty>
              )
            }
          />
        )}
      </Loaded>
    </>
  );
}
