/** Breadcrumbs for a variable path. */
import { withQuery } from "../../api/client.ts";
import { BASE } from "../../router.ts";
import { foldersTo } from "./tree.ts";

export function Trail({ path }: { path: string }) {
  const folders = foldersTo(path);
  const last = path.slice(folders.at(-1)?.length ?? 0);
  return (
    <nav class="trail" aria-label="Path">
      <a href={`${BASE}/variables`}>All</a>
      {folders.map((folder, at) => (
        <a key={folder} href={withQuery(`${BASE}/variables`, { path: folder })}>
          {folder.slice(folders[at - 1]?.length ?? 0, -1)}
        </a>
      ))}
      {last && <span>{last}</span>}
    </nav>
  );
}
