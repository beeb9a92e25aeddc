/** Links and breadcrumbs for keys. Keys go in the query string, because a browser would rewrite "a/../b" in a path. */
import { withQuery } from "../../api/client.ts";
import { BASE, currentQuery } from "../../router.ts";
import { EVERY, session } from "../../session.ts";
import { foldersTo } from "../variables/tree.ts";

/** The KV store is browsed one namespace at a time. */
export function currentNamespace(): string {
  const chosen = session.namespace.value;
  return chosen === EVERY ? (currentQuery.value.get("in") ?? "default") : chosen;
}

const link = (page: string, query: Record<string, string>): string =>
  withQuery(`${BASE}${page}`, { ...query, in: currentQuery.value.get("in") ?? "" });

export const folderLink = (prefix: string): string => link("/kv", { prefix });
export const keyLink = (key: string): string => link("/kv/key", { key });
export const newKeyLink = (prefix: string): string => link("/kv/new", { prefix });

export function Trail({ path }: { path: string }) {
  const folders = foldersTo(path);
  const last = path.slice(folders.at(-1)?.length ?? 0);
  return (
    <nav class="trail" aria-label="Path">
      <a href={folderLink("")}>All</a>
      {folders.map((folder, at) => (
        <a key={folder} href={folderLink(folder)}>
          {folder.slice(folders[at - 1]?.length ?? 0, -1) || "/"}
        </a>
      ))}
      {last && <span>{last}</span>}
    </nav>
  );
}
