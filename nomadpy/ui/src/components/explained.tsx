/** The scheduler's explanation for each group: where it fits, what blocks it, and suggested fixes. */
import type { Explanation } from "../api/types.ts";
import { plural } from "../format.ts";
import { nodeLink } from "../router.ts";
import { Box } from "./page.tsx";
import { Mark } from "./status.tsx";
import { Table } from "./table.tsx";
import { WithCode } from "./with-code.tsx";

export function Explained({ explanation }: { explanation: Explanation }) {
  return (
    <>
      {explanation.Failure && (
        <p class="notice">
          <Mark tone="bad" />
          <span>{explanation.Failure}</span>
        </p>
      )}
      {(explanation.Groups ?? []).map((group) => (
        <Box key={group.Name} title={group.Name}>
          <p class="notice" data-tone={group.Missing ? "warning" : "good"}>
            <Mark tone={group.Missing ? "warning" : "good"} />
            <span>{group.Summary}</span>
          </p>
          {(group.Suggestions ?? []).length > 0 && (
            <ul class="suggestions">
              {group.Suggestions!.map((text) => (
                <li key={text}><WithCode text={text} /></li>
              ))}
            </ul>
          )}
          {(group.Nodes ?? []).length > 0 && (
            <Table
              what="node"
              rows={group.Nodes!}
              rowKey={(node) => node.NodeID}
              columns={[
                { title: "Node", cell: (node) => <a href={nodeLink(node.NodeID)}>{node.NodeName}</a>, sort: (node) => node.NodeName },
                {
                  title: "Result",
                  cell: (node) =>
                    node.Fits ? (
                      <span class="status">
                        <Mark tone={node.Overloads ? "warning" : "good"} />
                        {node.Overloads ? `last resort: unreserved load takes the ${node.Overloads}` : "fits"}
                      </span>
                    ) : (
                      <ul>
                        {(node.Obstacles ?? []).map((one) => (
                          <li key={one.Text}>{one.Text}</li>
                        ))}
                      </ul>
                    ),
                },
                {
                  title: "Score",
                  cell: (node) => (node.Fits ? node.Score.toFixed(2) : "–"),
                  sort: (node) => node.Score,
                  right: true,
                },
              ]}
            />
          )}
          {group.LeftOut > 0 && <p class="hint">and {plural(group.LeftOut, "node")} more</p>}
        </Box>
      ))}
    </>
  );
}
