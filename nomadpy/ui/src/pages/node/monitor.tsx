/** A client's live log. */
import { withQuery } from "../../api/client.ts";
import { chosenLevel, Levels } from "../../components/levels.tsx";
import { LogView } from "../../components/log-view.tsx";
import type { NodePartProps } from "./props.ts";

export function Monitor({ node }: NodePartProps) {
  const url = withQuery("/v1/agent/monitor", { node_id: node.ID, log_level: chosenLevel(), plain: true });
  return (
    <LogView url={url} label={`Agent log for ${node.Name}`} tools={<Levels />}>
      From the CLI, run <code>nomadpy monitor -node-id {node.ID.slice(0, 8)}</code>
    </LogView>
  );
}
