/** A drain's progress and deadline. */
import { path } from "../../api/client.ts";
import type { DrainProgress, Node } from "../../api/cluster-types.ts";
import { useLive } from "../../api/live.ts";
import { topicOf } from "../../api/topics.ts";
import { now } from "../../clock.ts";
import { Box } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { Table } from "../../components/table.tsx";
import { duration, plural } from "../../format.ts";
import { allocationLink } from "../../router.ts";
import { remaining } from "./remaining.ts";

export function DrainState({ node }: { node: Node }) {
  const live = useLive<DrainProgress>(path`/v1/node/${node.ID}/drain`, [topicOf("Node", node.ID), "Allocation"]);
  return (
    <Box title="Drain">
      <Loaded live={live}>
        {(progress) => {
          const left = remaining(progress.Deadline, now.value);
          return (
            <>
              <p class="notice">
                <Status status={plural((progress.Allocations ?? []).length + progress.Hidden, "allocation")} tone="progress" /> remaining
                {left === undefined ? ", with no deadline." : left > 0 ? `; they will be force-stopped in ${duration(left)}.` : "; force-stopping them now."}
              </p>
              <Table
                what="allocation"
                rows={progress.Allocations ?? []}
                rowKey={(alloc) => alloc.ID}
                empty={<p class="quiet">None that your token can read.</p>}
                columns={[
                  {
                    title: "Allocation",
                    cell: (alloc) => (
                      <a class="wrap" href={allocationLink(alloc.ID)}>
                        {alloc.Name}
                      </a>
                    ),
                  },
                  { title: "Waiting for", cell: (alloc) => alloc.Description },
                  {
                    title: "Stops within",
                    cell: (alloc) => {
                      const told = remaining(alloc.ToldBy, now.value);
                      const stops = alloc.StopsWithin / 1e9;
                      return told === undefined ? `${duration(stops)} after it is signaled` : duration(Math.max(0, told) + stops);
                    },
                    right: true,
                  },
                ]}
              />
              {progress.Hidden > 0 && <p class="hint">{plural(progress.Hidden, "allocation")} more in namespaces that your token cannot read.</p>}
            </>
          );
        }}
      </Loaded>
    </Box>
  );
}
