/** Build search results from objects, pages and actions. Pure. */

/** A /v1/search/fuzzy response. Scope is namespace, job, group and task; for allocations, namespace and ID; for nodes, the ID. */
export interface Matches {
  Matches: Record<string, { ID: string; Scope?: string[] | null }[]> | null;
}

export interface Target {
  kind: "job" | "allocation" | "run" | "node" | "service" | "variable" | "page";
  /** Arguments for the functions in router.ts. For a page, its path under /ui. */
  id: string;
  namespace: string;
}

export interface Result {
  label: string;
  /** The result's type and location. */
  about: string;
  target: Target;
}

const PER_KIND = 6;
/** In display order. */
const KINDS = ["jobs", "services", "nodes", "allocs", "groups", "tasks", "images", "commands", "classes", "namespaces", "node_pools"];
const ONE: Record<string, string> = { images: "image", commands: "command", classes: "class", groups: "group", tasks: "task" };

export function resultsOf(answer: Matches): Result[] {
  return KINDS.flatMap((kind) => {
    const seen = new Set<string>();
    return (answer.Matches?.[kind] ?? [])
      .flatMap(({ ID: name, Scope: scope }) => {
        const found = resultOf(kind, name, scope ?? []);
        const key = found ? `${found.label} ${found.target.namespace} ${found.target.id}` : "";
        if (!found || seen.has(key)) return [];
        seen.add(key);
        return [found];
      })
      .slice(0, PER_KIND);
  });
}

function resultOf(kind: string, name: string, scope: string[]): Result | undefined {
  const [namespace = "", id = ""] = scope;
  const place = namespace && namespace !== "default" ? ` in ${namespace}` : "";
  if (kind === "jobs") return { label: name, about: `job${place}`, target: { kind: "job", id, namespace } };
  if (kind === "services") return { label: name, about: `service${place}`, target: { kind: "service", id: name, namespace } };
  // An allocation that was found by its ID has no scope.
  if (kind === "allocs") return { label: name, about: `allocation${place}`, target: { kind: "allocation", id: id || name, namespace } };
  if (kind === "nodes") return { label: name, about: "node", target: { kind: "node", id: namespace || name, namespace: "" } };
  if (kind === "namespaces") return { label: name, about: "namespace", target: { kind: "page", id: "/namespaces", namespace: "" } };
  if (kind === "node_pools") return { label: name, about: "node pool", target: { kind: "page", id: "/node-pools", namespace: "" } };
  return id ? { label: name, about: `${ONE[kind]} of job ${id}${place}`, target: { kind: "job", id, namespace } } : undefined;
}

/** The entries that contain all of the words, with prefix matches first. */
export function fitting<T extends { label: string; keywords?: string }>(all: readonly T[], words: string): T[] {
  const wanted = words.toLowerCase().split(/\s+/).filter(Boolean);
  const fits = all.filter((one) => wanted.every((word) => one.label.toLowerCase().includes(word) || ` ${one.keywords ?? ""}`.includes(` ${word}`)));
  const late = (one: T) => Number(!one.label.toLowerCase().startsWith(wanted[0] ?? ""));
  return [...fits].sort((a, b) => late(a) - late(b));
}
