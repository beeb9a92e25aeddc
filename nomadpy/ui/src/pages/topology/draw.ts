/** Draw the visible part of the layout. */
import { BAR_HEIGHT, type Cell, CELL_HEIGHT, CPU_Y, GAP, MEMORY_Y, type Piece, type Plan, TITLE_HEIGHT, widthIn } from "./plan.ts";

export interface Colors {
  text: string;
  line: string;
  piece: string;
  ground: string;
  mark: string;
}

export interface View {
  top: number;
  width: number;
  height: number;
  colors: Colors;
  font: string;
  /** Highlighted allocations. */
  marked: (piece: Piece) => boolean;
}

export function draw(context: CanvasRenderingContext2D, plan: Plan, view: View): void {
  const { top, width, height, colors, font } = view;
  context.clearRect(0, 0, width, height);
  context.textBaseline = "middle";
  context.fillStyle = colors.text;
  context.font = `600 13px ${font}`;
  for (const title of plan.titles) {
    const y = title.y - top;
    if (y > -TITLE_HEIGHT && y < height) context.fillText(title.text, GAP, y + TITLE_HEIGHT / 2 + 2, width - 2 * GAP);
  }
  context.font = `12px ${font}`;
  const seen = plan.cells.filter((cell) => cell.y > top - CELL_HEIGHT && cell.y < top + height);
  for (const cell of seen) context.fillText(cell.node.Name, cell.x, cell.y - top + 9, plan.cellWidth);
  for (const cell of seen) {
    bar(context, plan, view, cell, "cpu", CPU_Y);
    bar(context, plan, view, cell, "memory", MEMORY_Y);
  }
}

function bar(context: CanvasRenderingContext2D, plan: Plan, view: View, cell: Cell, kind: "cpu" | "memory", below: number): void {
  const { colors, marked } = view;
  const y = cell.y - view.top + below;
  context.fillStyle = colors.ground;
  context.fillRect(cell.x, y, plan.cellWidth, BAR_HEIGHT);
  const [held, has] = kind === "cpu" ? [cell.heldCpu, cell.cpu] : [cell.heldMemory, cell.memory];
  let x = cell.x;
  for (const piece of cell.pieces) {
    const width = widthIn(piece[kind], held, has, plan.cellWidth);
    const stands = marked(piece);
    context.fillStyle = stands ? colors.mark : colors.piece;
    // Separate neighbors with a background line if there is space. Highlighted allocations are also taller.
    context.fillRect(x, stands ? y - 1 : y, Math.max(width - (width > 2 ? 1 : 0), 0.5), stands ? BAR_HEIGHT + 2 : BAR_HEIGHT);
    x += width;
  }
  context.strokeStyle = colors.line;
  context.strokeRect(cell.x - 0.5, y - 0.5, plan.cellWidth + 1, BAR_HEIGHT + 1);
}
