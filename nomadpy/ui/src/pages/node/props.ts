/** What each tab of the node page receives. */
import type { Node } from "../../api/cluster-types.ts";

export interface NodePartProps {
  node: Node;
}
