/** ACL policies. */
import { useSignal } from "@preact/signals";
import { get, path, put, remove } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { Action } from "../../components/dialog.tsx";
import { Field } from "../../components/field.tsx";
import { Empty, Loaded } from "../../components/states.tsx";
import { Table } from "../../components/table.tsx";

interface Row {
  Name: string;
  Description: string;
  JobACL: { Namespace: string; JobID: string } | null;
}

const EXAMPLE = `namespace "default" {
  policy       = "read"
  capabilities = ["submit-job", "read-logs", "alloc-lifecycle"]
}

node {
  policy = "read"
}
`;

export function Policies() {
  const live = useLive<Row[]>("/v1/acl/policies", ["ACLPolicy"]);
  return (
    <Loaded live={live}>
      {(rows) => (
        <Table
          what="policy"
          rows={rows}
          rowKey={(row) => row.Name}
          order="Name"
          tools={<Edit done={live.reload} />}
          empty={<Empty title="No policies">Policies define what tokens can do. Without a management token, you see only your own.</Empty>}
          columns={[
            { title: "Name", cell: (row) => <b class="wrap">{row.Name}</b>, sort: (row) => row.Name },
            { title: "Description", cell: (row) => <span class="wrap">{row.Description}</span>, minor: true },
            { title: "Bound to", cell: (row) => (row.JobACL?.JobID ? `${row.JobACL.Namespace}/${row.JobACL.JobID}` : "–"), minor: true },
            {
              title: "Actions",
              silent: true,
              right: true,
              cell: (row) => (
                <div class="row-actions">
                  <Edit policy={row} done={live.reload} />
                  <Action
                    label="Delete"
                    name={`Delete ${row.Name}`}
                    danger
                    ask={`Delete the policy ${row.Name}?`}
                    run={async () => {
                      await remove(path`/v1/acl/policy/${row.Name}`);
                      live.reload();
                      return `Deleted ${row.Name}`;
                    }}
                  >
                    <p>Tokens with this policy lose its permissions immediately.</p>
                  </Action>
                </div>
              ),
            },
          ]}
        />
      )}
    </Loaded>
  );
}

function Edit({ policy, done }: { policy?: Row; done: () => void }) {
  const name = useSignal("");
  const description = useSignal(policy?.Description ?? "");
  const rules = useSignal(policy ? "" : EXAMPLE);
  const run = async () => {
    const id = policy?.Name ?? name.value.trim();
    await put(path`/v1/acl/policy/${id}`, { Name: id, Description: description.value, Rules: rules.value, JobACL: policy?.JobACL ?? null });
    done();
    return `Saved ${id}`;
  };
  return (
    <Action
      label={policy ? "Edit" : "New policy"}
      name={policy && `Edit ${policy.Name}`}
      primary={!policy}
      ask={policy ? `Edit ${policy.Name}` : "New policy"}
      confirm="Save"
      load={policy && (async (signal) => (rules.value = (await get<{ Rules: string }>(path`/v1/acl/policy/${policy.Name}`, { signal })).Rules))}
      run={run}
    >
      <div class="form">
        {!policy && <Field label="Name" value={name} required />}
        <Field label="Description" value={description} />
        <Field label="Rules" value={rules} rows={14} required />
      </div>
    </Action>
  );
}
