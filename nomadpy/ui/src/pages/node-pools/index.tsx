/** Node pool administration. */
import { path } from "../../api/client.ts";
import type { NodeRow } from "../../api/cluster-types.ts";
import { useLive } from "../../api/live.ts";
import { Choice } from "../../components/field.tsx";
import { type Kind, NewObject, ObjectActions, type Stored } from "../../components/object-actions.tsx";
import { Head } from "../../components/page.tsx";
import { actions } from "../../components/resource-list.tsx";
import { Empty, Loaded } from "../../components/states.tsx";
import { Table } from "../../components/table.tsx";

interface Pool extends Stored {
  SchedulerConfiguration: { SchedulerAlgorithm: string } | null;
}

const BUILT_IN = ["all", "default"];
const ALGORITHMS = [
  ["", "Cluster default"],
  ["binpack", "binpack: fill one node at a time"],
  ["spread", "spread: use all nodes evenly"],
  ["balanced", "balanced"],
  ["gpu-aware", "gpu-aware"],
] as const;

const POOL: Kind<Pool, { algorithm: string }> = {
  form: "node-pool",
  noun: "node pool",
  needs: "node_pool:write",
  deleteNeeds: "node_pool:delete",
  url: (pool) => path`/v1/node/pool/${pool.Name}`,
  blank: { SchedulerConfiguration: null },
  values: (pool) => ({ algorithm: pool.SchedulerConfiguration?.SchedulerAlgorithm ?? "" }),
  fields: ({ algorithm }) => <Choice label="Algorithm" value={algorithm} options={[...ALGORITHMS]} />,
  changes: ({ algorithm }, pool) => ({ SchedulerConfiguration: { ...pool.SchedulerConfiguration, SchedulerAlgorithm: algorithm } }),
  deletion: "It must not contain any nodes or jobs.",
};

export default function NodePools() {
  const live = useLive<Pool[]>("/v1/node/pools", ["NodePool"]);
  const nodes = useLive<NodeRow[]>("/v1/nodes", ["Node"]);
  const count = (pool: string) => nodes.data?.filter((node) => pool === "all" || node.NodePool === pool).length;
  return (
    <>
      <Head title="Node pools" actions={<NewObject kind={POOL} done={live.reload} />} />
      <Loaded live={live}>
        {(pools) => (
          <Table<Pool>
            what="pool"
            rows={pools}
            rowKey={(pool) => pool.Name}
            text={(pool) => `${pool.Name} ${pool.Description}`}
            order="Name"
            empty={<Empty title="No node pools">You can see only the pools that your token's node_pool rules allow.</Empty>}
            columns={[
              { title: "Name", cell: (pool) => <b class="wrap">{pool.Name}</b>, sort: (pool) => pool.Name },
              { title: "Nodes", cell: (pool) => count(pool.Name) ?? "–", sort: (pool) => count(pool.Name), right: true },
              { title: "Description", cell: (pool) => <span class="wrap">{pool.Description}</span>, minor: true },
              { title: "Algorithm", cell: (pool) => pool.SchedulerConfiguration?.SchedulerAlgorithm || "cluster default", minor: true },
              actions((pool) => !BUILT_IN.includes(pool.Name) && <ObjectActions kind={POOL} object={pool} done={live.reload} />),
            ]}
          />
        )}
      </Loaded>
      <p class="hint after">
        To add a node to a pool, configure it with <code>client {'{ node_pool = "NAME" }'}</code>
      </p>
    </>
  );
}
