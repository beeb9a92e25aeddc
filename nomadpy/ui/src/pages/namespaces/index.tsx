/** Namespace administration. */
import { useSignal } from "@preact/signals";
import { get, path, put, remove } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { Action } from "../../components/dialog.tsx";
import { Choice, Field } from "../../components/field.tsx";
import { Head } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { Table } from "../../components/table.tsx";
import { BASE } from "../../router.ts";
import { chooseNamespace } from "../../session.ts";

interface Namespace {
  Name: string;
  Description: string;
  Quota: string;
  Capabilities: { EnabledTaskDrivers: string[] | null; DisabledTaskDrivers: string[] | null } | null;
}

export default function Namespaces() {
  const live = useLive<Namespace[]>("/v1/namespaces", []);
  const quotas = useLive<{ Name: string }[]>("/v1/quotas", []);
  const names = (quotas.data ?? []).map((one) => one.Name);
  return (
    <>
      <Head title="Namespaces" actions={<Edit quotas={names} done={live.reload} />} />
      <Loaded live={live}>
        {(rows) => (
          <Table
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
              {
                title: "Actions",
                silent: true,
                right: true,
                cell: (row) => (
                  <div class="row-actions">
                    <Edit namespace={row} quotas={names} done={live.reload} />
                    {row.Name !== "default" && (
                      <Action
                        label="Delete"
                        name={`Delete ${row.Name}`}
                        danger
                        ask={`Delete the namespace ${row.Name}?`}
                        run={async () => {
                          await remove(path`/v1/namespace/${row.Name}`);
                          live.reload();
                          return `Deleted ${row.Name}`;
                        }}
                      >
                        <p>It must not contain any jobs, volumes or variables.</p>
                      </Action>
                    )}
                  </div>
                ),
              },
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

function Edit({ namespace, quotas, done }: { namespace?: Namespace; quotas: string[]; done: () => void }) {
  const name = useSignal("");
  const description = useSignal(namespace?.Description ?? "");
  const quota = useSignal(namespace?.Quota ?? "");
  const known = [...new Set([...quotas, quota.value])].filter(Boolean);
  const run = async () => {
    const id = namespace?.Name ?? name.value.trim();
    // Preserve the fields that this form does not show.
    const before = namespace ? await get<object>(path`/v1/namespace/${id}`) : {};
    await put(path`/v1/namespace/${id}`, { ...before, Name: id, Description: description.value, Quota: quota.value });
    done();
    return `Saved ${id}`;
  };
  return (
    <Action
      label={namespace ? "Edit" : "New namespace"}
      name={namespace && `Edit ${namespace.Name}`}
      primary={!namespace}
      ask={namespace ? `Edit ${namespace.Name}` : "New namespace"}
      confirm="Save"
      run={run}
    >
      <div class="form">
        {!namespace && <Field label="Name" value={name} required />}
        <Field label="Description" value={description} />
        <Choice label="Quota" value={quota} options={[["", "None"], ...known.map((one) => [one, one] as const)]} />
        <p class="hint">
          To restrict drivers, networks and node pools, use <code>nomadpy namespace apply FILE</code>
        </p>
      </div>
    </Action>
  );
}
