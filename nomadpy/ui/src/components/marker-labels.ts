/** Place the labels of a chart's markers to the right of their lines, above the time that they name. Pure. */

export const LABEL_ROWS = 3;

export interface Line {
  x: number;
  label: string;
}

/** Row 0 is the highest. The label is "" if an earlier one covers this line too. */
export interface PlacedLine extends Line {
  row: number;
}

/** A label that does not fit goes a row below its neighbors. In the last row, labels merge into a range. */
export function placeLabels(lines: readonly Line[], widthOf: (label: string) => number): PlacedLine[] {
  const placed: PlacedLine[] = [];
  let firstLabel = "";
  for (const { x, label } of [...lines].sort((a, b) => a.x - b.x)) {
    const inTheWay = placed.filter((line) => line.label && line.x + widthOf(line.label) > x);
    const row = Math.max(-1, ...inTheWay.map((line) => line.row)) + 1;
    const lowest = inTheWay.at(-1);
    if (row < LABEL_ROWS || !lowest) {
      placed.push({ x, label, row });
      firstLabel = label;
    } else {
      lowest.label = `${firstLabel}–${label.replace(/^\D+/, "")}`;
      placed.push({ x, label: "", row: LABEL_ROWS });
    }
  }
  return placed;
}
