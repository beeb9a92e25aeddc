/** Sorting, filtering and paging of tables. Pure. */

export type Sortable = string | number | null | undefined;

/** Stable sort by a value. Missing values always come last. */
export function sorted<T>(rows: readonly T[], value: (row: T) => Sortable, descending: boolean): T[] {
  const order = (a: T, b: T): number => {
    const [left, right] = [value(a), value(b)];
    if (left == null || right == null) return Number(left == null) - Number(right == null);
    const found =
      typeof left === "number" && typeof right === "number" ? left - right : collator.compare(String(left), String(right));
    return descending ? -found : found;
  };
  return [...rows].sort(order);
}

const collator = new Intl.Collator("en", { numeric: true, sensitivity: "base" });

/** The rows that contain all of the words, ignoring case. */
export function filtered<T>(rows: readonly T[], words: string, text: (row: T) => string): readonly T[] {
  const wanted = words.toLowerCase().split(/\s+/).filter(Boolean);
  if (!wanted.length) return rows;
  return rows.filter((row) => {
    const found = text(row).toLowerCase();
    return wanted.every((word) => found.includes(word));
  });
}

/** The rows of a page and its zero-based number, clamped to the last page. */
export function paged<T>(rows: readonly T[], page: number, size: number): { rows: readonly T[]; page: number; pages: number } {
  const pages = Math.max(1, Math.ceil(rows.length / size));
  const shown = Math.min(Math.max(0, page), pages - 1);
  return { rows: rows.slice(shown * size, (shown + 1) * size), page: shown, pages };
}
