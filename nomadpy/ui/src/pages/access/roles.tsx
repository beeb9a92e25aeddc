/** ACL roles. */
import { get, path } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { Several } from "../../components/field.tsx";
import { type Kind, NewObject, ObjectActions, type Stored } from "../../components/object-actions.tsx";
import { actions, ResourceList } from "../../components/resource-list.tsx";
import { Empty } from "../../components/states.tsx";

interface Role extends Stored {
  ID: string;
  Policies: { Name: string }[] | null;
}

const policiesOf = (role: Role): string[] => (role.Policies ?? []).map((policy) => policy.Name);

const ROLE: Kind<Role, { policies: string[] }> = {
  form: "role",
  noun: "role",
  needs: "management",
  url: (role) => (role.ID ? path`/v1/acl/role/${role.ID}` : "/v1/acl/role"),
  blank: { ID: "", Policies: [] },
  canRename: true,
  values: (role) => ({ policies: policiesOf(role) }),
  fields: ({ policies }) => <Several label="Policies" value={policies} url="/v1/acl/policies" />,
  changes: async ({ policies }, role) => {
    // A role keeps the names of deleted policies, which the form does not show and the servers would reject.
    const chosen = (await get<{ Name: string }[]>("/v1/acl/policies")).filter(({ Name }) => policies.includes(Name));
    if (!chosen.length) throw new Error("Choose at least one policy.");
    return { ID: role.ModifyIndex ? role.ID : "", Policies: chosen.map(({ Name }) => ({ Name })) };
  },
  deletion: "Tokens with this role lose its policies immediately.",
};

export function Roles() {
  const live = useLive<Role[]>("/v1/acl/roles", ["ACLRole"]);
  return (
    <ResourceList<Role>
      what="role"
      live={live}
      rowKey={(role) => role.ID}
      order="Name"
      tools={<NewObject kind={ROLE} done={live.reload} />}
      empty={<Empty title="No roles">A role groups policies for many tokens. Without a management token, you see only your own.</Empty>}
      columns={[
        { title: "Name", cell: (role) => <b class="wrap">{role.Name}</b>, sort: (role) => role.Name },
        { title: "Policies", cell: (role) => <span class="wrap">{policiesOf(role).join(", ")}</span> },
        { title: "Description", cell: (role) => <span class="wrap">{role.Description}</span>, minor: true },
        actions((role) => <ObjectActions kind={ROLE} object={role} done={live.reload} />),
      ]}
    />
  );
}
