/** Turn the API's job diff into lines for display. Pure. */
import { structuredPatch } from "diff";

/** A text with more changed lines than this is shown as replaced, because matching them takes quadratic time. */
const MAX_CHANGED_LINES = 1000;

type Kind = "Added" | "Deleted" | "Edited" | "None";

interface FieldDiff {
  Type: Kind;
  Name: string;
  Old: string;
  New: string;
  Annotations?: string[] | null;
}

interface ObjectDiff {
  Type: Kind;
  Name: string;
  Fields: FieldDiff[] | null;
  Objects: ObjectDiff[] | null;
  Annotations?: string[] | null;
}

interface GroupDiff extends ObjectDiff {
  Tasks: ObjectDiff[] | null;
  Updates: Record<string, number> | null;
}

export interface JobDiff {
  Type: Kind;
  ID: string;
  Fields: FieldDiff[] | null;
  Objects: ObjectDiff[] | null;
  TaskGroups: GroupDiff[] | null;
}

export interface DiffLine {
  depth: number;
  sign: "+" | "-" | "±" | " ";
  text: string;
  /** What the change does, such as "forces create/destroy update". */
  note: string;
}

const SIGNS = { Added: "+", Deleted: "-", Edited: "±", None: " " } as const;

/** The changed lines, without unchanged fields. */
export function diffLines(diff: JobDiff): DiffLine[] {
  const lines: DiffLine[] = [];
  fields(diff.Fields, 0, lines);
  objects(diff.Objects, 0, lines);
  for (const group of diff.TaskGroups ?? []) {
    if (!changed(group)) continue;
    const updates = Object.entries(group.Updates ?? {}).map(([what, count]) => `${count} ${what}`);
    lines.push({ depth: 0, sign: SIGNS[group.Type], text: `group "${group.Name}"`, note: updates.join(", ") });
    fields(group.Fields, 1, lines);
    objects(group.Objects, 1, lines);
    for (const task of group.Tasks ?? []) {
      if (!changed(task)) continue;
      lines.push({ depth: 1, sign: SIGNS[task.Type], text: `task "${task.Name}"`, note: (task.Annotations ?? []).join(", ") });
      fields(task.Fields, 2, lines);
      objects(task.Objects, 2, lines);
    }
  }
  return lines;
}

/** The changed lines of a text, with a few lines of context. */
export function textDiff(old: string, updated: string, depth = 0): DiffLine[] {
  const patch = structuredPatch("", "", old, updated, "", "", { context: 3, maxEditLength: MAX_CHANGED_LINES });
  const replaced = () => [...old.split("\n").map((line) => `-${line}`), ...updated.split("\n").map((line) => `+${line}`)];
  const marked = patch ? patch.hunks.flatMap((hunk) => (hunk.newStart > 1 ? [`@line ${hunk.newStart}`, ...hunk.lines] : hunk.lines)) : replaced();
  return marked.map((line) => {
    const [sign, text] = [line[0], line.slice(1)];
    return sign === "+" || sign === "-" || sign === " " ? { depth, sign, text, note: "" } : { depth, sign: " ", text: "", note: text.trim() };
  });
}

/** A plan also shows a group whose allocations change even though its fields do not. */
const changed = (part: ObjectDiff & { Updates?: Record<string, number> | null }): boolean =>
  part.Type !== "None" || Object.keys(part.Updates ?? {}).some((what) => what !== "ignore");

function fields(found: FieldDiff[] | null, depth: number, lines: DiffLine[]): void {
  for (const { Type, Name, Old, New, Annotations } of found ?? []) {
    const note = (Annotations ?? []).join(", ");
    const value = Type === "Edited" ? `${quoted(Old)} → ${quoted(New)}` : quoted(Type === "Deleted" ? Old : New);
    if (Type === "None") continue;
    if (!`${Old}${New}`.includes("\n")) lines.push({ depth, sign: SIGNS[Type], text: `${Name}: ${value}`, note });
    else lines.push({ depth, sign: SIGNS[Type], text: `${Name}:`, note }, ...textDiff(Old, New, depth + 1));
  }
}

function objects(found: ObjectDiff[] | null, depth: number, lines: DiffLine[]): void {
  for (const one of found ?? []) {
    if (one.Type === "None") continue;
    lines.push({ depth, sign: SIGNS[one.Type], text: one.Name, note: (one.Annotations ?? []).join(", ") });
    fields(one.Fields, depth + 1, lines);
    objects(one.Objects, depth + 1, lines);
  }
}

const quoted = (value: string): string => JSON.stringify(value);
