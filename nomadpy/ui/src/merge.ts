/** Compare and merge concurrent edits of JSON values. Pure. */
import type { DiffLine } from "./job-diff.ts";

type Fields = Record<string, unknown>;

/** Fields that change with every write. */
const BOOKKEEPING = /^(\w*Index|Hash|(Create|Modify|Submit)Time)$/;

const isObject = (value: unknown): value is Fields => typeof value === "object" && value !== null && !Array.isArray(value);
const isNames = (value: unknown): value is string[] => Array.isArray(value) && value.every((item) => typeof item === "string");
const keysOf = (...objects: object[]): string[] => [...new Set(objects.flatMap(Object.keys))];

export const isSame = (a: unknown, b: unknown): boolean => JSON.stringify(a) === JSON.stringify(b);

/** Apply the changes from `base` to `mine` on top of `theirs`. Where both changed a value, `mine` wins. Lists of strings are sets. */
export function merge<T>(base: T, mine: T, theirs: T): T {
  if (isSame(mine, base)) return theirs;
  if (isNames(base) && isNames(mine) && isNames(theirs)) {
    const kept = theirs.filter((name) => mine.includes(name) || !base.includes(name));
    return [...new Set([...kept, ...mine.filter((name) => !base.includes(name))])] as T;
  }
  if (!isObject(base) || !isObject(mine) || !isObject(theirs)) return mine;
  const entries = keysOf(mine, theirs).map((key) => [key, merge(base[key], mine[key], theirs[key])]);
  return Object.fromEntries(entries.filter(([, value]) => value !== undefined)) as T;
}

/** List what differs between two versions of an object. If `isSecret`, the lines have only the fields' names. */
export function changes(before: unknown, after: unknown, isSecret = false, path: string[] = []): DiffLine[] {
  if (isSame(before, after)) return [];
  if (before && after && typeof before === "object" && typeof after === "object" && hasSameShape(before, after)) {
    return keysOf(before, after)
      .filter((key) => (isSecret && path.length > 0) || !BOOKKEEPING.test(key))
      .flatMap((key) => changes((before as Fields)[key], (after as Fields)[key], isSecret, [...path, key]));
  }
  const name = path.join(".");
  const line = (sign: DiffLine["sign"], text: string, depth = 0): DiffLine => ({ depth, sign, text, note: "" });
  if (isSecret) return [line(before === undefined ? "+" : after === undefined ? "-" : "±", name)];
  if (typeof before !== "string" || typeof after !== "string" || !`${before}${after}`.includes("\n")) {
    return [line("±", `${name}: ${JSON.stringify(before ?? null)} → ${JSON.stringify(after ?? null)}`)];
  }
  const only = (text: string, other: string) => {
    const otherLines = new Set(other.split("\n"));
    return text.split("\n").filter((textLine) => !otherLines.has(textLine));
  };
  return [line("±", `${name}:`), ...only(before, after).map((text) => line("-", text, 1)), ...only(after, before).map((text) => line("+", text, 1))];
}

/** Lists of different lengths are shown whole, because their positions do not correspond. */
const hasSameShape = (a: object, b: object): boolean => (Array.isArray(a) && Array.isArray(b) ? a.length === b.length : isObject(a) && isObject(b));
