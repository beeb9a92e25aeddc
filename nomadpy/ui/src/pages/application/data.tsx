/** Whether an application's data is safe. nomadpy/ui_worker/stack_data.py decides, and this shows the result. */
import type { NodeRow } from "../../api/cluster-types.ts";
import { usePolled } from "../../api/every.ts";
import { useLive } from "../../api/live.ts";
import { operation } from "../../api/operations.ts";
import type { JobStub } from "../../api/types.ts";
import { WithCode } from "../../components/with-code.tsx";
import { Time } from "../../components/figures.tsx";
import { Box } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { Mark } from "../../components/status.tsx";
import { type Column, Table } from "../../components/table.tsx";
import { isLost } from "../../node-state.ts";
import { BASE, databaseLink, volumeLink } from "../../router.ts";
import { type Check, mayHaveBackup, membersCheck, withLostNodes } from "./checks.ts";
import { RestoreData } from "./restore.tsx";

interface Store {
  Kind: "volume" | "database" | "other";
  ID: string;
  Name: string;
  NodeIDs: string[];
  Replica: Check | null;
  Backup: Check;
  Restore: Check;
}

interface Data {
  Stores: Store[];
  Steps: string[];
  Unchecked: string[];
}

const EVERY_MS = 15_000;

export function DataBox({ name, namespace, databases }: { name: string; namespace: string; databases: JobStub[] }) {
  const live = usePolled<Data>(operation("stack-data", name, namespace), EVERY_MS);
  const lost = useLive<NodeRow[]>("/v1/nodes", ["Node"]).data?.filter(isLost) ?? [];
  const replicaOf = ({ Name, NodeIDs, Replica }: Store) =>
    Replica ? withLostNodes(Replica, lost.filter((node) => NodeIDs.includes(node.ID)).map((node) => node.Name)) : membersCheck(databases.find((job) => job.ID === Name));
  const cell = (check: Check) => <Safeguard check={live.error && check.Tone === "good" ? { ...check, Tone: "unknown" } : check} />;
  const columns: Column<Store>[] = [
    { title: "Stored in", cell: (store) => <StoreName store={store} namespace={namespace} /> },
    { title: "Replica", cell: (store) => cell(replicaOf(store)) },
    { title: "Backup", cell: (store) => cell(store.Backup) },
    { title: "Tested restore", cell: (store) => cell(store.Restore), minor: true },
  ];
  return (
    <Box title="Data" tools={<a href={`${BASE}/storage/backups`}>All backups</a>}>
      <Loaded live={live}>
        {({ Stores, Steps, Unchecked }) => (
          <div class="stacked">
            {Unchecked.map((reason) => (
              <p key={reason} class="notice">
                <Mark tone="warning" />
                <span>{reason}</span>
              </p>
            ))}
            {Stores.length > 0 && <Table what="data store" rows={Stores} rowKey={(store) => `${store.Kind}/${store.ID}/${store.Name}`} columns={columns} />}
            {Stores.length + Unchecked.length === 0 && <p class="quiet">It has no volumes and no attached database. Files that its tasks write are lost when they are replaced.</p>}
            {Stores.some((store) => mayHaveBackup(store.Backup)) && <RestoreData name={name} namespace={namespace} lastBackupNs={Math.max(...Stores.map((store) => store.Backup.Time))} />}
            {Steps.map((step) => (
              <p key={step} class="hint wrap">
                <WithCode text={step.replace(/, run: (.*)/, ", run `$1`.")} />
              </p>
            ))}
          </div>
        )}
      </Loaded>
    </Box>
  );
}

function StoreName({ store: { Kind, ID, Name }, namespace }: { store: Store; namespace: string }) {
  if (Kind === "other") return <span class="wrap">{Name}</span>;
  const link = Kind === "database" ? databaseLink(Name, namespace) : volumeLink(ID, namespace);
  return (
    <>
      <a class="strong" href={link}>{Name}</a> <span class="hint">{Kind}</span>
    </>
  );
}

function Safeguard({ check }: { check: Check }) {
  return (
    <div class="safeguard">
      <Mark tone={check.Tone} /> {check.Text} {check.Time > 0 && <Time ns={check.Time} />}
      {check.Detail && <div class={check.Tone === "bad" ? "hint clamped" : "hint"} title={check.Detail}><WithCode text={check.Detail} /></div>}
    </div>
  );
}
