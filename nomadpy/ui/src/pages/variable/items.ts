/** The editor's model of a variable's items. Pure. */
export interface Item {
  key: string;
  value: string;
}

/** Items by an ID that stays the same while their key is being edited. A stored item's ID depends only on its key, so that edits can be merged. */
export type Rows = Record<string, Item>;

export const itemsOf = (items: Record<string, string>): Item[] =>
  Object.entries(items)
    .sort(([a], [b]) => a.localeCompare(b))
    .map(([key, value]) => ({ key, value }));

export const rowsOf = (items: Record<string, string>): Rows => Object.fromEntries(itemsOf(items).map((item) => [`stored ${item.key}`, item]));

export function withBlankRow(rows: Rows): Rows {
  let number = 0;
  while (`new ${number}` in rows) number++;
  return { ...rows, [`new ${number}`]: { key: "", value: "" } };
}

/** Return the items to save. Blank rows are ignored. Throws if the rest are invalid. */
export function toSave(rows: Rows): Record<string, string> {
  const used = Object.values(rows).filter((item) => item.key || item.value);
  if (!used.length) throw new Error("Add at least one item.");
  if (used.some((item) => !item.key)) throw new Error("Every item needs a key.");
  const duplicate = used.find((item, position) => used.findIndex((other) => other.key === item.key) !== position);
  if (duplicate) throw new Error(`The key "${duplicate.key}" is used twice.`);
  return Object.fromEntries(used.map((item) => [item.key, item.value]));
}
