/** ACL policies. */
import { path } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { Field } from "../../components/field.tsx";
import { type Kind, NewObject, ObjectActions, type Stored } from "../../components/object-actions.tsx";
import { actions, ResourceList } from "../../components/resource-list.tsx";
import { Empty } from "../../components/states.tsx";

interface Policy extends Stored {
  /** The list omits them. */
  Rules: string;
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

const POLICY: Kind<Policy, { Rules: string }> = {
  form: "policy",
  noun: "policy",
  needs: "management",
  url: (policy) => path`/v1/acl/policy/${policy.Name}`,
  blank: { Rules: EXAMPLE, JobACL: null },
  values: ({ Rules }) => ({ Rules }),
  fields: ({ Rules }) => <Field label="Rules" value={Rules} rows={14} required />,
  changes: ({ Rules }) => ({ Rules }),
  deletion: "Tokens with this policy lose its permissions immediately.",
};

export function Policies() {
  const live = useLive<Policy[]>("/v1/acl/policies", ["ACLPolicy"]);
  return (
    <ResourceList<Policy>
      what="policy"
      live={live}
      rowKey={(row) => row.Name}
      order="Name"
      tools={<NewObject kind={POLICY} done={live.reload} />}
      empty={<Empty title="No policies">Policies define what tokens can do. Without a management token, you see only your own.</Empty>}
      columns={[
        { title: "Name", cell: (row) => <b class="wrap">{row.Name}</b>, sort: (row) => row.Name },
        { title: "Description", cell: (row) => <span class="wrap">{row.Description}</span>, minor: true },
        { title: "Bound to", cell: (row) => (row.JobACL?.JobID ? `${row.JobACL.Namespace}/${row.JobACL.JobID}` : "–"), minor: true },
        actions((row) => <ObjectActions kind={POLICY} object={row} done={live.reload} />),
      ]}
    />
  );
}
