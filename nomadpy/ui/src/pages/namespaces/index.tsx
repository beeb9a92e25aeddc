/** Namespace administration. */
import { path } from "../../api/client.ts";
import { usePolled } from "../../api/every.ts";
import { refreshPermissions } from "../../api/heartbeat.ts";
import { useLive } from "../../api/live.ts";
import { type Bound, Choice } from "../../components/field.tsx";
import { type Kind, NewObject, ObjectActions, type Stored } from "../../components/object-actions.tsx";
import { Head } from "../../components/page.tsx";
import { actions } from "../../components/resource-list.tsx";
import { Loaded } from "../../components/states.tsx";
import { Table } from "../../components/table.tsx";
import { BASE } from "../../router.ts";
import { chooseNamespace } from "../../session.ts";

interface Namespace extends Stored {
  Quota: string;
  Capabilities: { EnabledTaskDrivers: string[] | null; DisabledTaskDrivers: string[] | null } | null;
}

const NAMESPACE: Kind<Namespace, { Quota: string }> = {
  form: "namespace",
  noun: "namespace",
  needs: "management",
  url: (namespace) => path`/v1/namespace/${namespace.Name}`,
  blank: { Quota: "", Capabilities: null },
  values: ({ Quota }) => ({ Quota }),
  fields: ({ Quota }) => (
    <>
      <QuotaChoice value={Quota} />
      <p class="hint">
        To restrict drivers, networks and node pools, use <code>nomadpy namespace apply FILE</code>
      </p>
    </>
  ),
  changes: ({ Quota }) => ({ Quota }),
  deletion: "It must not contain any jobs, volumes or variables.",
};

export default function Namespaces() {
  const live = usePolled<Namespace[]>("/v1/namespaces");
  const done = () => {
    live.reload();
    void refreshPermissions();
  };
  return (
    <>
      <Head title="Namespaces" actions={<NewObject kind={NAMESPACE} done={done} />} />
      <Loaded live={live}>
        {(rows) => (
          <Table<Namespace>
            what="namespace"
            rows={rows}
            rowKey={(row) => row.Name}
            text={(row) => `${row.Name} ${row.Description} ${row.Quota}`}
            order="Name"
            columns={[
              {
                title: "Name",
                cell: (row) => (
                  <a class="strong wrap" href={`${BASE}/jobs`} onClick={() => chooseNamespace(row.Name)}>
                    {row.Name}
                  </a>
                ),
                sort: (row) => row.Name,
              },
              { title: "Description", cell: (row) => <span class="wrap">{row.Description}</span>, minor: true },
              {
                title: "Quota",
                cell: (row) => (row.Quota ? <a href={`${BASE}/quotas`}>{row.Quota}</a> : "–"),
                sort: (row) => row.Quota,
              },
              { title: "Drivers", cell: drivers, minor: true },
              actions((row) => <ObjectActions kind={NAMESPACE} object={row} done={done} canDelete={row.Name !== "default"} />),
            ]}
          />
        )}
      </Loaded>
    </>
  );
}

function drivers({ Capabilities: rules }: Namespace): string {
  if (rules?.EnabledTaskDrivers?.length) return `only ${rules.EnabledTaskDrivers.join(", ")}`;
  return rules?.DisabledTaskDrivers?.length ? `all except ${rules.DisabledTaskDrivers.join(", ")}` : "all";
}

function QuotaChoice({ value }: { value: Bound<string> }) {
  const quotas = useLive<{ Name: string }[]>("/v1/quotas", []).data ?? [];
  const names = new Set(["", ...quotas.map((quota) => quota.Name), value.value]);
  return <Choice label="Quota" value={value} options={[...names].map((name) => [name, name || "None"])} />;
}
