/** A warning that a result lacks the data of some nodes. */
import type { Unreachable } from "../api/usage.ts";
import { plural, shortId } from "../format.ts";
import { Mark } from "./status.tsx";

export function MissingNodes({ nodes }: { nodes: readonly Unreachable[] }) {
  if (!nodes.length) return null;
  const names = nodes.slice(0, 5).map((node) => node.NodeName || shortId(node.NodeID));
  return (
    <p class="notice">
      <Mark tone="warning" />
      <span>
        Data from {plural(nodes.length, "unreachable node")} is missing{names.some(Boolean) && `: ${names.filter(Boolean).join(", ")}`}
      </span>
    </p>
  );
}
