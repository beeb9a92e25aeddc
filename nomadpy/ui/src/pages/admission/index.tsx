/** Admission policies, which every submitted job must satisfy. */
import { path } from "../../api/client.ts";
import { usePolled } from "../../api/every.ts";
import { Choice, Field } from "../../components/field.tsx";
import { type Kind, NewObject, ObjectActions, type Stored } from "../../components/object-actions.tsx";
import { Head } from "../../components/page.tsx";
import { actions, ResourceList } from "../../components/resource-list.tsx";
import { Empty } from "../../components/states.tsx";

interface Policy extends Stored {
  EnforcementLevel: string;
  /** The list omits it. */
  Policy: string;
}

const LEVELS: [string, string][] = [
  ["advisory", "advisory: accept the job with a warning"],
  ["soft-mandatory", "soft-mandatory: reject it unless overridden"],
  ["hard-mandatory", "hard-mandatory: reject it"],
];

const POLICY: Kind<Policy, { level: string; expression: string }> = {
  form: "admission",
  noun: "policy",
  needs: "management",
  url: (policy) => path`/v1/sentinel/policy/${policy.Name}`,
  blank: { EnforcementLevel: "advisory", Policy: 'job.TaskGroups.all(group,\n  group.Tasks.all(task, task.Driver != "raw_exec"))' },
  values: (policy) => ({ level: policy.EnforcementLevel, expression: policy.Policy }),
  fields: ({ level, expression }) => (
    <>
      <Choice label="If a job fails" value={level} options={LEVELS} />
      <Field label="CEL expression" value={expression} rows={8} required hint="A job passes if the result is true or empty. Returned strings become the error message." />
    </>
  ),
  changes: ({ level, expression }) => ({ EnforcementLevel: level, Policy: expression }),
  deletion: "Jobs will no longer be checked against it.",
};

export default function Admission() {
  const live = usePolled<Policy[] | null>("/v1/sentinel/policies");
  return (
    <>
      <Head title="Admission policies" actions={<NewObject kind={POLICY} done={live.reload} />} />
      <ResourceList<Policy>
        what="admission rule"
        live={live}
        rowKey={(policy) => policy.Name}
        columns={[
          { title: "Name", cell: (policy) => <b class="wrap">{policy.Name}</b> },
          { title: "Enforcement", cell: (policy) => <span class="wrap">{policy.EnforcementLevel}</span> },
          { title: "Description", cell: (policy) => <span class="wrap">{policy.Description}</span>, minor: true },
          actions((policy) => <ObjectActions kind={POLICY} object={policy} done={live.reload} />),
        ]}
        empty={<Empty title="No admission policies">Create one to reject or warn about jobs that break your rules.</Empty>}
      />
    </>
  );
}
