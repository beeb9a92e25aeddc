/** Redirect links from Nomad's UI whose paths differ here. Pure. */

/** Return the equivalent path under /ui, or undefined. Path segments stay encoded. */
export function movedTo(path: string, query: URLSearchParams): string | undefined {
  const [kind, id, ...rest] = path.split("/").filter(Boolean);
  if (!id) return undefined;
  if (kind === "jobs") return id === "run" ? "/jobs/run" : `/jobs/${id}`;
  if (kind === "exec") {
    const alloc = query.get("allocation");
    return alloc ? `/allocations/${encodeURIComponent(alloc)}/exec${rest[1] ? `?task=${rest[1]}` : ""}` : `/jobs/${id}`;
  }
  if (kind !== "allocations") return undefined;
  const at = rest.indexOf("fs");
  // The path may start with a task name, which is also the name of its directory.
  if (at >= 0) return `/allocations/${id}/fs?path=/${encodeURIComponent([...rest.slice(0, at), ...rest.slice(at + 1)].map(decodeURIComponent).join("/"))}`;
  return rest[1] === "logs" ? `/allocations/${id}/logs?task=${rest[0]}` : `/allocations/${id}`;
}
