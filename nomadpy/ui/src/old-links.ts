/** Redirect links from Nomad's UI whose paths differ here. Pure. */

const RENAMED: [RegExp, string][] = [
  [/^\/(?:storage|csi)$/, "/storage/volumes"],
  [/^\/(?:(?:storage|csi)\/plugins(?:\/.*)?|csi\/volumes|storage\/volumes\/csi)$/, "/storage/csi"],
  [/^\/csi\/volumes\/([^/]+)$/, "/storage/volumes/csi/$1"],
  [/^\/storage\/volumes\/dynamic\/([^/]+)$/, "/storage/volumes/$1"],
  [/^\/optimize(?:\/.*)?$/, "/waste"],
  [/^\/allocations$/, "/jobs"],
  [/^\/jobs\/([^/]+)\/(?:deployments|evaluations)$/, "/jobs/$1/history"],
  [/^\/servers\/[^/]+\/monitor$/, "/servers/monitor"],
  [/^\/settings(?:\/user-settings)?$/, "/settings/tokens"],
  [/^\/access-control(\/.*)?$/, "/administration$1"],
  [/^\/policies(?:\/.*)?$/, "/administration/policies"],
  [/^\/administration\/namespaces(?:\/.*)?$/, "/namespaces"],
  [/^\/administration\/sentinel-policies(?:\/.*)?$/, "/admission"],
  [/^\/administration\/(tokens|policies|roles)\/.+$/, "/administration/$1"],
  [/^\/variables\/path\/(.+)$/, "/variables?path=$1"],
];

/** Return our path for one of Nomad's, even if it also fits the pattern of another page. */
export function renamedTo(path: string): string | undefined {
  const trimmed = path.replace(/\/$/, "");
  // Nomad does not encode the slashes in a variable's path.
  const variable = /^\/variables\/var\/(.+\/.+)$/.exec(trimmed)?.[1];
  if (variable) return `/variables/var/${variable.replace(/(@[^/]+)\/edit$/, "$1").replaceAll("/", "%2F")}`;
  const rule = RENAMED.find(([pattern]) => pattern.test(trimmed));
  return rule && trimmed.replace(...rule);
}

/** For a path that has no page, return the closest one under /ui, or undefined. Path segments stay encoded. */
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
