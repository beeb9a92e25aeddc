/** A drain's progress and deadline. */
import { path } from "../../api/client.ts";
import type { DrainProgress, Node } from "../../api/cluster-types.ts";
import { useLive } from "../../api/live.ts";
import { topicOf } from "../../api/topics.ts";
import { now } from "../../clock.ts";
import { Meter } from "../../components/figures.tsx";
import { Box } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { Table } from "../../components/table.tsx";
import { duration, plural } from "../../format.ts";
import { allocationLink } from "../../router.ts";
import { useAllocationsOf } from "./allocations.tsx";
import { remaining } from "./remaining.ts";

export function DrainState({ node }: { node: Node }) {
  const live = useLive<DrainProgress>(path`/v1/node/${node.ID}/drain`, [topicOf("Node", node.ID), "Allocation"]);
  const startedNs = Date.parse(node.DrainStrategy?.StartedAt ?? "") * 1e6;
  const moved = (useAllocationsOf(node.ID).data ?? []).filter(
    (alloc) => alloc.DesiredStatus !== "run" && !["running", "pending"].includes(alloc.ClientStatus) && alloc.ModifyTime >= startedNs,
  );
  return (
    <Box title="Drain">
      <Loaded live={live}>
        {(progress) => {
          const left = remaining(progress.Deadline, now.value);
          const remainingCount = (progress.Allocations ?? []).length + progress.Hidden;
          return (
            <>
              <p class="notice">
                <Status status={plural(remainingCount, "allocation")} tone="progress" /> remaining
                {left === undefined ? ", with no deadline." : left > 0 ? `; they will be force-stopped in ${duration(left)}.` : "; force-stopping them now."}
              </p>
              <Meter label="Allocations gone" used={moved.length} total={moved.length + remainingCount} show={String} />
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
                      const signaledIn = remaining(alloc.ToldBy, now.value);
                      const stops = alloc.StopsWithin / 1e9;
                      return signaledIn === undefined ? `${duration(stops)} after it is signaled` : duration(Math.max(0, signaledIn) + stops);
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
