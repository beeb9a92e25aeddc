/** Present variable paths as a tree. Pure. */
export interface VariableRow {
  Namespace: string;
  Path: string;
  ModifyTime: number;
  Lock?: unknown;
}

export interface Level {
  folders: { name: string; path: string; count: number }[];
  variables: VariableRow[];
}

/** The direct children of a prefix such as "" or "app/". */
export function levelOf(rows: readonly VariableRow[], folder: string): Level {
  const counts = new Map<string, number>();
  const variables: VariableRow[] = [];
  for (const row of rows) {
    if (!row.Path.startsWith(folder)) continue;
    const rest = row.Path.slice(folder.length);
    const slash = rest.indexOf("/");
    if (slash < 0) variables.push(row);
    else counts.set(rest.slice(0, slash + 1), (counts.get(rest.slice(0, slash + 1)) ?? 0) + 1);
  }
  const folders = [...counts].map(([name, count]) => ({ name, path: folder + name, count }));
  return { folders: folders.sort((a, b) => a.name.localeCompare(b.name)), variables };
}

/** The prefixes of a path, shortest first: "app/db/" has "app/" and "app/db/". */
export const foldersTo = (path: string): string[] =>
  [...path.matchAll(/\//g)].map((slash) => path.slice(0, slash.index + 1));
