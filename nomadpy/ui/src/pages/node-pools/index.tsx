/** Node pool administration. */
import { useSignal } from "@preact/signals";
import { get, path, put, remove } from "../../api/client.ts";
import type { NodeRow } from "../../api/cluster-types.ts";
import { useLive } from "../../api/live.ts";
import { Action } from "../../components/dialog.tsx";
import { Choice, Field } from "../../components/field.tsx";
import { Head } from "../../components/page.tsx";
import { Empty, Loaded } from "../../components/states.tsx";
import { Table } from "../../components/table.tsx";

interface Pool {
  Name: string;
  Description: string;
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

export default function NodePools() {
  const live = useLive<Pool[]>("/v1/node/pools", ["NodePool"]);
  const nodes = useLive<NodeRow[]>("/v1/nodes", ["Node"]);
  const count = (pool: string) => nodes.data?.filter((node) => pool === "all" || node.NodePool === pool).length;
  return (
    <>
      <Head title="Node pools" actions={<Edit done={live.reload} />} />
      <Loaded live={live}>
        {(pools) => (
          <Table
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
              {
                title: "Actions",
                silent: true,
                right: true,
                cell: (pool) =>
                  !BUILT_IN.includes(pool.Name) && (
                    <div class="row-actions">
                      <Edit pool={pool} done={live.reload} />
                      <Action
                        label="Delete"
                        name={`Delete ${pool.Name}`}
                        danger
                        ask={`Delete the node pool ${pool.Name}?`}
                        run={async () => {
                          await remove(path`/v1/node/pool/${pool.Name}`);
                          live.reload();
                          return `Deleted ${pool.Name}`;
                        }}
                      >
                        <p>It must not contain any nodes or jobs.</p>
                      </Action>
                    </div>
                  ),
              },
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

function Edit({ pool, done }: { pool?: Pool; done: () => void }) {
  const name = useSignal("");
  const description = useSignal(pool?.Description ?? "");
  const algorithm = useSignal(pool?.SchedulerConfiguration?.SchedulerAlgorithm ?? "");
  const run = async () => {
    const id = pool?.Name ?? name.value.trim();
    const before = pool ? await get<Pool>(path`/v1/node/pool/${id}`) : undefined;
    const scheduler = { ...before?.SchedulerConfiguration, SchedulerAlgorithm: algorithm.value };
    await put("/v1/node/pools", { ...before, Name: id, Description: description.value, SchedulerConfiguration: scheduler });
    done();
    return `Saved ${id}`;
  };
  return (
    <Action
      label={pool ? "Edit" : "New pool"}
      name={pool && `Edit ${pool.Name}`}
      primary={!pool}
      ask={pool ? `Edit ${pool.Name}` : "New node pool"}
      confirm="Save"
      run={run}
    >
      <div class="form">
        {!pool && <Field label="Name" value={name} required />}
        <Field label="Description" value={description} />
        <Choice label="Algorithm" value={algorithm} options={[...ALGORITHMS]} />
      </div>
    </Action>
  );
}
