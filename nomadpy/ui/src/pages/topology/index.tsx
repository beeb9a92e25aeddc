/** The topology page: allocations by node, and how full each node is. */
import { useSignal } from "@preact/signals";
import { useCallback, useMemo } from "preact/hooks";
import { withQuery } from "../../api/client.ts";
import type { NodeRow } from "../../api/cluster-types.ts";
import { useLive } from "../../api/live.ts";
import { Box, Head } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { Table } from "../../components/table.tsx";
import { mebibytes, megahertz, percent, plural } from "../../format.ts";
import { nodeState } from "../../node-state.ts";
import { allocationLink, jobLink, nodeLink } from "../../router.ts";
import { Canvas } from "./canvas.tsx";
import { usePieces } from "./pieces.ts";
import { type Cell, cellsOf, type Found, type Piece } from "./plan.ts";

export default function Topology() {
  const nodes = useLive<NodeRow[]>(withQuery("/v1/nodes", { resources: true }), ["Node"]);
  // A small query that is refetched on every allocation change, to signal that the full list is stale.
  const capacity = useLive<unknown>("/v1/operator/capacity", ["Node", "Allocation"]);
  const { pieces, error } = usePieces(capacity.data);
  return (
    <>
      <Head title="Topology" />
      <Loaded live={nodes}>
        {(rows) => (
          <>
            {error && <p class="stale">Could not load allocations: {error.message}</p>}
            {pieces || error ? <Picture nodes={rows} pieces={pieces ?? NONE} /> : <p class="quiet loading">Loading…</p>}
          </>
        )}
      </Loaded>
    </>
  );
}

const NONE: Piece[] = [];

function Picture({ nodes, pieces }: { nodes: NodeRow[]; pieces: Piece[] }) {
  const words = useSignal("");
  const pointed = useSignal<Found | undefined>(undefined);
  const chosen = useSignal<Found | undefined>(undefined);
  const cells = useMemo(() => cellsOf(nodes, pieces), [nodes, pieces]);
  const wanted = words.value.trim().toLowerCase();
  const job = chosen.value?.piece && `${chosen.value.piece.namespace}/${chosen.value.piece.job}`;
  const marked = useCallback(
    (piece: Piece) => (wanted ? piece.name.toLowerCase().includes(wanted) : job === `${piece.namespace}/${piece.job}`),
    [wanted, job],
  );
  const count = useMemo(() => (wanted || job ? pieces.filter(marked).length : 0), [pieces, marked]);
  return (
    <>
      <div class="table-tools">
        <input
          type="search"
          placeholder="Highlight allocations"
          aria-label="Highlight allocations whose name contains this text"
          value={words.value}
          onInput={(event) => (words.value = event.currentTarget.value)}
        />
        <span class="facts">
          {plural(pieces.length, "allocation")} on {plural(nodes.length, "node")}
          {(wanted || job) && `, ${count.toLocaleString("en")} highlighted`}
        </span>
      </div>
      <Canvas
        cells={cells}
        marked={marked}
        point={(found) => {
          const before = pointed.peek();
          if (found?.cell !== before?.cell || found?.piece !== before?.piece) pointed.value = found;
        }}
        choose={(found) => {
          chosen.value = found;
          words.value = "";
        }}
      />
      <Pointed found={pointed.value ?? chosen.value} />
      <Box title="Table view">
        <Rows cells={cells} />
      </Box>
    </>
  );
}

function Pointed({ found }: { found: Found | undefined }) {
  if (!found) {
    return (
      <p class="pointed hint">
        Each node has a CPU bar and a memory bar, divided into allocations. Hover over one for details, or click it to highlight its job.
      </p>
    );
  }
  const { cell, piece } = found;
  return (
    <p class="pointed">
      <a href={nodeLink(cell.node.ID)}>{cell.node.Name}</a>: CPU {megahertz(cell.heldCpu)} of {megahertz(cell.cpu)}, memory{" "}
      {mebibytes(cell.heldMemory)} of {mebibytes(cell.memory)}
      {piece && (
        <>
          <br />
          <a href={allocationLink(piece.id)}>{piece.name}</a> of <a href={jobLink(piece.job, piece.namespace)}>{piece.job}</a>: CPU{" "}
          {megahertz(piece.cpu)}, memory {mebibytes(piece.memory)}
        </>
      )}
    </p>
  );
}

const part = (held: number, has: number): number => (has > 0 ? held / has : 0);

function Rows({ cells }: { cells: readonly Cell[] }) {
  return (
    <Table
      what="node"
      rows={cells}
      rowKey={(cell) => cell.node.ID}
      text={(cell) => `${cell.node.Name} ${cell.node.Datacenter} ${cell.pieces.map((piece) => piece.name).join(" ")}`}
      columns={[
        {
          title: "Node",
          cell: (cell) => (
            <a class="strong wrap" href={nodeLink(cell.node.ID)}>
              {cell.node.Name}
            </a>
          ),
          sort: (cell) => cell.node.Name,
        },
        { title: "Datacenter", cell: (cell) => cell.node.Datacenter, sort: (cell) => cell.node.Datacenter, minor: true },
        {
          title: "Status",
          cell: (cell) => <Status status={nodeState(cell.node).word} tone={nodeState(cell.node).tone} />,
          sort: (cell) => nodeState(cell.node).word,
          minor: true,
        },
        {
          title: "Allocations",
          cell: (cell) => <a href={`${nodeLink(cell.node.ID)}/allocations`}>{cell.pieces.length}</a>,
          sort: (cell) => cell.pieces.length,
          right: true,
        },
        { title: "CPU", cell: (cell) => percent(part(cell.heldCpu, cell.cpu)), sort: (cell) => part(cell.heldCpu, cell.cpu), right: true },
        {
          title: "Memory",
          cell: (cell) => percent(part(cell.heldMemory, cell.memory)),
          sort: (cell) => part(cell.heldMemory, cell.memory),
          right: true,
        },
      ]}
    />
  );
}
