/** Interpret job plan responses. Pure. */
import type { JobDiff } from "./job-diff.ts";

export interface Plan {
  JobModifyIndex: number;
  Diff: JobDiff | null;
  Annotations: { DesiredTGUpdates: Record<string, Record<string, number>> | null } | null;
  FailedTGAllocs: Record<string, unknown> | null;
  NextPeriodicLaunch: string | null;
  Warnings: string;
  WillFail?: string;
}

const WORDS: [string, string][] = [
  ["Place", "to place"],
  ["Canary", "to place as canaries"],
  ["DestructiveUpdate", "to replace"],
  ["InPlaceUpdate", "to update in place"],
  ["Migrate", "to migrate"],
  ["Stop", "to stop"],
  ["Preemptions", "to preempt from other jobs"],
  ["Ignore", "unchanged"],
];

/** The planned changes for each group: ["web", "2 to place, 1 unchanged"]. */
export function effects(plan: Plan): [string, string][] {
  return Object.entries(plan.Annotations?.DesiredTGUpdates ?? {}).map(([group, counts]) => {
    const parts = WORDS.filter(([name]) => counts[name]).map(([name, word]) => `${counts[name]} ${word}`);
    return [group, parts.join(", ") || "no changes"];
  });
}

/** Job fields that the servers manage. */
const KEPT = new Set(
  "Status StatusDescription Stable Version SubmitTime CreateIndex ModifyIndex JobModifyIndex VersionTag NomadTokenID".split(" "),
);

/** A job's user-defined fields, as a JSON file. */
export function fileOf(job: object): string {
  return JSON.stringify(Object.fromEntries(Object.entries(job).filter(([name]) => !KEPT.has(name))), null, 2);
}

export const isJson = (source: string): boolean => source.trimStart().startsWith("{");

/** Parse a JSON job file, with or without the {"Job": ...} wrapper. Throws SyntaxError. */
export function jobOfJson(source: string): Record<string, unknown> {
  const found: unknown = JSON.parse(source);
  const outer = found as { Job?: Record<string, unknown> };
  return outer.Job ?? (found as Record<string, unknown>);
}

/** Locate each error of a parse failure, such as "input.hcl:4,7-12: ...". An error with no position is put at the start. */
export function errorsIn(source: string, failure: string): { from: number; to: number; message: string }[] {
  return failure
    .replace(/^Failed to parse job: /, "")
    .split(/\n(?=input\.hcl:|<nil>:)/)
    .map((error) => {
      const [, line, column, first, second, message] = /^input\.hcl:(\d+),(\d+)-(\d+)(?:,(\d+))?: (.*)/s.exec(error) ?? [];
      if (message === undefined) return { from: 0, to: 0, message: error.replace(/^<nil>: /, "") };
      const from = offsetOf(source, { line: Number(line), column: Number(column) });
      const to = offsetOf(source, second ? { line: Number(first), column: Number(second) } : { line: Number(line), column: Number(first) });
      return { from, to: Math.max(from, to), message };
    });
}

/** The offset of a line and column, or the end of the text if there is no such line. */
function offsetOf(text: string, place: { line: number; column: number }): number {
  let start = 0;
  for (let line = 1; line < place.line; line++) {
    const end = text.indexOf("\n", start);
    if (end < 0) return text.length;
    start = end + 1;
  }
  return Math.min(text.length, start + place.column - 1);
}
