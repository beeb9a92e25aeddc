/** Admission policies, which every submitted job must satisfy. */
import { useSignal } from "@preact/signals";
import { get, path, put } from "../../api/client.ts";
import { usePolled } from "../../api/every.ts";
import { Action, DeleteAction } from "../../components/dialog.tsx";
import { Choice, Field } from "../../components/field.tsx";
import { Head } from "../../components/page.tsx";
import { actions, ResourceList } from "../../components/resource-list.tsx";
import { Empty } from "../../components/states.tsx";

interface Policy {
  Name: string;
  Description: string;
  EnforcementLevel: string;
  /** The list omits it. */
  Policy?: string;
}

const LEVELS: [string, string][] = [
  ["advisory", "advisory: accept the job with a warning"],
  ["soft-mandatory", "soft-mandatory: reject it unless overridden"],
  ["hard-mandatory", "hard-mandatory: reject it"],
];
const NEW: Policy = {
  Name: "",
  Description: "",
  EnforcementLevel: "advisory",
  Policy: 'job.TaskGroups.all(group,\n  group.Tasks.all(task, task.Driver != "raw_exec"))',
};
const urlOf = (name: string) => path`/v1/sentinel/policy/${name}`;

export default function Admission() {
  const live = usePolled<Policy[] | null>("/v1/sentinel/policies");
  const names = live.data?.map((policy) => policy.Name) ?? [];
  return (
    <>
      <Head title="Admission policies" actions={live.data !== undefined && <Edit taken={names} done={live.reload} />} />
      <ResourceList<Policy>
        what="admission rule"
        live={live}
        rowKey={(policy) => policy.Name}
        columns={[
          { title: "Name", cell: (policy) => <b class="wrap">{policy.Name}</b> },
          { title: "Enforcement", cell: (policy) => <span class="wrap">{policy.EnforcementLevel}</span> },
          { title: "Description", cell: (policy) => <span class="wrap">{policy.Description}</span>, minor: true },
          actions((policy) => (
            <>
              <Edit existing={policy.Name} done={live.reload} />
              <DeleteAction what={`policy ${policy.Name}`} url={urlOf(policy.Name)} done={live.reload}>Jobs will no longer be checked against it.</DeleteAction>
            </>
          )),
        ]}
        empty={<Empty title="No admission policies">Create one to reject or warn about jobs that break your rules.</Empty>}
      />
    </>
  );
}

function Edit({ existing, taken = [], done }: { existing?: string; taken?: string[]; done: () => void }) {
  const name = useSignal("");
  const description = useSignal("");
  const level = useSignal("");
  const expression = useSignal("");
  const load = async (signal: AbortSignal) => {
    const policy = existing ? await get<Policy>(urlOf(existing), { signal }) : NEW;
    [name.value, description.value, level.value, expression.value] = [policy.Name, policy.Description, policy.EnforcementLevel, policy.Policy ?? ""];
  };
  const run = async () => {
    const id = name.value.trim();
    if (taken.includes(id)) throw new Error(`The policy ${id} already exists. Edit it, or choose another name.`);
    await put(urlOf(id), { Name: id, Description: description.value, EnforcementLevel: level.value, Policy: expression.value });
    done();
    return `Saved ${id}`;
  };
  const title = existing ? `Edit ${existing}` : "New policy";
  return (
    <Action label={existing ? "Edit" : title} name={title} primary={!existing} ask={title} confirm="Save" load={load} run={run}>
      <div class="form">
        {!existing && <Field label="Name" value={name} required />}
        <Field label="Description" value={description} />
        <Choice label="If a job fails" value={level} options={LEVELS} />
        <Field label="CEL expression" value={expression} rows={8} required hint="A job passes if the result is true or empty. Returned strings become the error message." />
      </div>
    </Action>
  );
}
