/** Lay out a dependency graph in layers, with dependencies first. Pure. */
export interface GraphNode {
  Namespace: string;
  JobID: string;
  Type: string;
  /** absent, stopped, waiting, pending, running, complete, failed; "" where the token may not see it. */
  State: string;
}

export interface GraphEdge {
  Namespace: string;
  JobID: string;
  Group: string;
  OnNamespace: string;
  DependsOn: string;
  OnGroup: string;
  Condition: string;
  /** holds, waits, failed. */
  State: string;
  Text: string;
}

export interface Graph {
  Nodes: GraphNode[] | null;
  Edges: GraphEdge[] | null;
  LeftOut: number;
}

export const keyOf = (namespace: string, job: string): string => `${namespace}/${job}`;

export interface Place {
  /** An empty slot leaves space for an arrow to pass between jobs. */
  node?: GraphNode;
  layer: number;
  row: number;
}

/** A job's layer is one more than that of its deepest dependency. Within a layer, jobs are placed near their dependencies. */
export function layersOf(graph: Graph): Map<string, Place> {
  const nodes = new Map((graph.Nodes ?? []).map((node) => [keyOf(node.Namespace, node.JobID), node]));
  const before = new Map<string, string[]>();
  for (const edge of graph.Edges ?? []) {
    const [from, to] = [keyOf(edge.OnNamespace, edge.DependsOn), keyOf(edge.Namespace, edge.JobID)];
    // Ignore dependencies between groups of the same job.
    if (from !== to && nodes.has(from)) before.set(to, [...(before.get(to) ?? []), from]);
  }
  const layers = new Map<string, number>();
  const layer = (key: string, above: Set<string>): number => {
    const known = layers.get(key);
    if (known !== undefined) return known;
    // The servers reject cycles, but one must not crash the page.
    if (above.has(key)) return 0;
    above.add(key);
    const found = Math.max(-1, ...(before.get(key) ?? []).map((other) => layer(other, above))) + 1;
    above.delete(key);
    layers.set(key, found);
    return found;
  };
  const places = new Map<string, Place>();
  const byLayer: string[][] = [];
  for (const key of nodes.keys()) (byLayer[layer(key, new Set())] ??= []).push(key);
  for (const [to, all] of [...before]) {
    const nearest = [...new Set(all)].map((from) => {
      let last = from;
      for (let at = layers.get(from)! + 1; at < layers.get(to)!; at++) {
        const pass = passOf(from, to, at);
        byLayer[at]!.push(pass);
        before.set(pass, [last]);
        last = pass;
      }
      return last;
    });
    before.set(to, nearest);
  }
  byLayer.forEach((keys, at) => {
    const near = (key: string) => {
      const rows = (before.get(key) ?? []).map((other) => places.get(other)?.row ?? 0);
      return rows.length ? rows.reduce((sum, row) => sum + row, 0) / rows.length : 0;
    };
    const order = [...keys].sort((a, b) => near(a) - near(b) || a.localeCompare(b));
    order.forEach((key, row) => places.set(key, { node: nodes.get(key), layer: at, row }));
  });
  return places;
}

const passOf = (from: string, to: string, layer: number): string => `${from} > ${to} @${layer}`;

/** The slots that an edge connects, or undefined if it is not drawn. */
export function wayOf(places: Map<string, Place>, edge: GraphEdge): Place[] | undefined {
  const [from, to] = [keyOf(edge.OnNamespace, edge.DependsOn), keyOf(edge.Namespace, edge.JobID)];
  const [first, last] = [places.get(from), places.get(to)];
  if (!first || !last || first.layer >= last.layer) return undefined;
  const between = Array.from({ length: last.layer - first.layer - 1 }, (_, at) => places.get(passOf(from, to, first.layer + at + 1))!);
  return [first, ...between, last];
}
