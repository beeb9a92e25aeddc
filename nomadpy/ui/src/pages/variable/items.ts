/** The editor's model of a variable's items. Pure. */
export interface Item {
  /** A stable row identity while the key is being edited. */
  row: number;
  key: string;
  value: string;
}

export const itemsOf = (items: Record<string, string>): Item[] =>
  Object.entries(items)
    .sort(([a], [b]) => a.localeCompare(b))
    .map(([key, value], row) => ({ row, key, value }));

/** Return the items to save, or a validation error. Blank rows are ignored. */
export function toSave(rows: readonly Item[]): { items: Record<string, string> } | { fault: string } {
  const used = rows.filter((one) => one.key || one.value);
  if (!used.length) return { fault: "Add at least one item" };
  if (used.some((one) => !one.key)) return { fault: "Every item needs a key" };
  const twice = used.find((one, at) => used.findIndex((other) => other.key === one.key) !== at);
  if (twice) return { fault: `Duplicate key "${twice.key}"` };
  return { items: Object.fromEntries(used.map((one) => [one.key, one.value])) };
}
