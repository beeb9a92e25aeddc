/** Topology layout and hit testing. Pure. */
import type { NodeRow, PlacedAllocation } from "../../api/cluster-types.ts";
import { amountOf, room } from "../../capacity.ts";

/** The allocation fields that are drawn or shown on hover. */
export interface Piece {
  id: string;
  name: string;
  job: string;
  namespace: string;
  node: string;
  cpu: number;
  memory: number;
}

export interface Cell {
  node: NodeRow;
  pieces: Piece[];
  /** The node's capacity and allocated resources, in MHz and MiB. */
  cpu: number;
  memory: number;
  heldCpu: number;
  heldMemory: number;
  x: number;
  y: number;
}

export interface Plan {
  cells: Cell[];
  titles: { text: string; y: number }[];
  cellWidth: number;
  height: number;
}

export const CELL_HEIGHT = 50;
export const TITLE_HEIGHT = 30;
export const GAP = 12;
/** The offsets of the bars within a cell. */
export const CPU_Y = 18;
export const MEMORY_Y = 31;
export const BAR_HEIGHT = 10;
const LEAST_WIDTH = 190;
/** Pixels. */
const NEAR = 4;

export function pieceOf(alloc: PlacedAllocation): Piece {
  const amount = amountOf(alloc.AllocatedResources);
  return {
    id: alloc.ID,
    name: alloc.Name,
    job: alloc.JobID,
    namespace: alloc.Namespace,
    node: alloc.NodeID,
    cpu: amount.cpu,
    memory: amount.memory,
  };
}

/** Nodes with their allocations, sorted by datacenter and name. The largest allocations come first. */
export function cellsOf(nodes: readonly NodeRow[], pieces: readonly Piece[]): Cell[] {
  const byNode = new Map<string, Piece[]>(nodes.map((node) => [node.ID, []]));
  for (const piece of pieces) byNode.get(piece.node)?.push(piece);
  const order = (a: NodeRow, b: NodeRow) =>
    collator.compare(a.Datacenter, b.Datacenter) || collator.compare(a.Name, b.Name) || (a.ID < b.ID ? -1 : 1);
  return [...nodes].sort(order).map((node) => {
    const held = byNode.get(node.ID)!.sort((a, b) => b.memory - a.memory || b.cpu - a.cpu || (a.id < b.id ? -1 : 1));
    const has = room(node.NodeResources, node.ReservedResources);
    return {
      node,
      pieces: held,
      cpu: has.cpu,
      memory: has.memory,
      heldCpu: held.reduce((sum, piece) => sum + piece.cpu, 0),
      heldMemory: held.reduce((sum, piece) => sum + piece.memory, 0),
      x: 0,
      y: 0,
    };
  });
}

const collator = new Intl.Collator("en", { numeric: true });

/** Arrange the sorted cells in rows of this width, under their datacenter headings. */
export function planOf(cells: readonly Cell[], width: number): Plan {
  const columns = Math.max(1, Math.floor((width - GAP) / (LEAST_WIDTH + GAP)));
  const cellWidth = Math.floor((width - GAP) / columns) - GAP;
  const plan: Plan = { cells: [], titles: [], cellWidth, height: 0 };
  let place = "";
  let column = 0;
  for (const cell of cells) {
    if (cell.node.Datacenter !== place || !plan.titles.length) {
      if (column) plan.height += CELL_HEIGHT;
      column = 0;
      place = cell.node.Datacenter;
      plan.titles.push({ text: place, y: plan.height });
      plan.height += TITLE_HEIGHT;
    }
    plan.cells.push({ ...cell, x: GAP + column * (cellWidth + GAP), y: plan.height });
    column = (column + 1) % columns;
    if (!column) plan.height += CELL_HEIGHT;
  }
  if (column) plan.height += CELL_HEIGHT;
  return plan;
}

/** An allocation's width in a bar. On an overcommitted node, the widths are scaled to fit. */
export const widthIn = (part: number, held: number, has: number, width: number): number =>
  (part / Math.max(held, has, 1)) * width;

export interface Found {
  cell: Cell;
  piece?: Piece;
}

export function at(plan: Plan, x: number, y: number): Found | undefined {
  const cell = plan.cells.find((one) => x >= one.x && x < one.x + plan.cellWidth && y >= one.y && y < one.y + CELL_HEIGHT);
  if (!cell) return undefined;
  const below = y - cell.y;
  const kind = below >= MEMORY_Y ? "memory" : below >= CPU_Y ? "cpu" : undefined;
  if (!kind) return { cell };
  const [held, has] = kind === "cpu" ? [cell.heldCpu, cell.cpu] : [cell.heldMemory, cell.memory];
  let right = cell.x;
  for (const piece of cell.pieces) {
    right += widthIn(piece[kind], held, has, plan.cellWidth);
    if (x < right) return { cell, piece };
  }
  // The last one may be too narrow to hover over.
  const last = cell.pieces.at(-1);
  return last && x < right + NEAR ? { cell, piece: last } : { cell };
}
