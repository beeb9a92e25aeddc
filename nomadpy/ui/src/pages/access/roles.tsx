/** ACL roles. */
import { useSignal } from "@preact/signals";
import { path, put, remove } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { Action } from "../../components/dialog.tsx";
import { Field, Several } from "../../components/field.tsx";
import { Empty, Loaded } from "../../components/states.tsx";
import { Table } from "../../components/table.tsx";

interface Role {
  ID: string;
  Name: string;
  Description: string;
  Policies: { Name: string }[] | null;
}

const policiesOf = (role: Role): string[] => (role.Policies ?? []).map((one) => one.Name);

export function Roles() {
  const live = useLive<Role[]>("/v1/acl/roles", ["ACLRole"]);
  return (
    <Loaded live={live}>
      {(roles) => (
        <Table
          what="role"
          rows={roles}
          rowKey={(role) => role.ID}
          order="Name"
          tools={<Edit done={live.reload} />}
          empty={<Empty title="No roles">A role groups policies for many tokens. Without a management token, you see only your own.</Empty>}
          columns={[
            { title: "Name", cell: (role) => <b class="wrap">{role.Name}</b>, sort: (role) => role.Name },
            { title: "Policies", cell: (role) => <span class="wrap">{policiesOf(role).join(", ")}</span> },
            { title: "Description", cell: (role) => <span class="wrap">{role.Description}</span>, minor: true },
            {
              title: "Actions",
              silent: true,
              right: true,
              cell: (role) => (
                <div class="row-actions">
                  <Edit role={role} done={live.reload} />
                  <Action
                    label="Delete"
                    name={`Delete ${role.Name}`}
                    danger
                    ask={`Delete the role ${role.Name}?`}
                    run={async () => {
                      await remove(path`/v1/acl/role/${role.ID}`);
                      live.reload();
                      return `Deleted ${role.Name}`;
                    }}
                  >
                    <p>Tokens with this role lose its policies immediately.</p>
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

function Edit({ role, done }: { role?: Role; done: () => void }) {
  const policies = useLive<{ Name: string }[]>("/v1/acl/policies", []);
  const name = useSignal(role?.Name ?? "");
  const description = useSignal(role?.Description ?? "");
  const chosen = useSignal(role ? policiesOf(role) : []);
  const run = async () => {
    const wanted = { ID: role?.ID, Name: name.value.trim(), Description: description.value, Policies: chosen.value.map((Name) => ({ Name })) };
    await put(role ? path`/v1/acl/role/${role.ID}` : "/v1/acl/role", wanted);
    done();
    return `Saved ${wanted.Name}`;
  };
  return (
    <Action
      label={role ? "Edit" : "New role"}
      name={role && `Edit ${role.Name}`}
      primary={!role}
      ask={role ? `Edit ${role.Name}` : "New role"}
      confirm="Save"
      run={run}
    >
      <div class="form">
        <Field label="Name" value={name} required />
        <Field label="Description" value={description} />
        <Several label="Policies" value={chosen} options={(policies.data ?? []).map((one) => one.Name)} />
      </div>
    </Action>
  );
}
