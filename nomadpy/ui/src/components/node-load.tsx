/** A node's reserved resources, its tasks' usage and its outside load, side by side. */
import { withQuery } from "../api/client.ts";
import { usePolled } from "../api/every.ts";
import type { Amount } from "../capacity.ts";
import { mebibytes, megahertz } from "../format.ts";
import { Table } from "./table.tsx";

/** Clients measure their tasks this often. */
const EVERY_MS = 15_000;

interface Stats {
  Tasks?: { CPU: number; MemoryMB: number; DiskMB: number };
}

const RESOURCES = [
  { key: "cpu", label: "CPU", used: "CPU", show: megahertz },
  { key: "memory", label: "Memory", used: "MemoryMB", show: mebibytes },
  { key: "disk", label: "Disk", used: "DiskMB", show: mebibytes },
] as const;

export function NodeLoad({ nodeID, capacity, reserved, outside }: { nodeID: string; capacity: Amount; reserved: Amount; outside: Amount }) {
  const tasks = usePolled<Stats>(withQuery("/v1/client/stats", { node_id: nodeID }), EVERY_MS).data?.Tasks;
  return (
    <Table
      what="resource"
      rows={RESOURCES}
      rowKey={(row) => row.key}
      columns={[
        { title: "Resource", cell: (row) => row.label },
        { title: "Capacity", cell: (row) => row.show(capacity[row.key]), right: true, minor: true },
        { title: "Reserved", cell: (row) => row.show(reserved[row.key]), right: true },
        { title: "Used", cell: (row) => (tasks ? row.show(tasks[row.used]) : "unknown"), right: true },
        { title: "Outside load", cell: (row) => row.show(outside[row.key]), right: true },
      ]}
    />
  );
}
