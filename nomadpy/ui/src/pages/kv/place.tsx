/** Links and breadcrumbs for keys. Keys go in the query string, because a browser would rewrite "a/../b" in a path. */
import { withQuery } from "../../api/client.ts";
import { BASE, currentQuery } from "../../router.ts";
import { namespaceOr } from "../../session.ts";
import { foldersTo } from "../variables/tree.ts";

/** The KV store is browsed one namespace at a time. */
export const currentNamespace = (): string => namespaceOr(currentQuery.value.get("in") ?? "");

/** Every link names its namespace, so that a bookmark or the Back button cannot lead to another namespace's key. */
const link = (page: string, query: Record<string, string>): string => withQuery(`${BASE}${page}`, { in: currentNamespace(), ...query });

export const folderLink = (prefix: string): string => link("/kv", { prefix });
export const keyLink = (key: string, namespace = currentNamespace()): string => link("/kv/key", { key, in: namespace });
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
