/** An application's variables, images and Compose file. Each change becomes a release. */
import { useSignal } from "@preact/signals";
import { get, put } from "../../api/client.ts";
import { usePolled } from "../../api/every.ts";
import { operation } from "../../api/operations.ts";
import { Action } from "../../components/dialog.tsx";
import { Field } from "../../components/field.tsx";
import { Box } from "../../components/page.tsx";
import { PlannedAction } from "../../components/planned-action.tsx";
import { actions } from "../../components/resource-list.tsx";
import { Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { Table } from "../../components/table.tsx";
import { deploy, EditApplicationForm } from "../../editor/compose-form.tsx";
import { allows } from "../../permissions.ts";

const PROBLEMS: Record<string, string> = { pending: "not deployed yet", unused: "not in the Compose file" };

interface Variables {
  /** The state of each variable. */
  Variables: Record<string, string>;
  /** For the stored ones, a digest that changes with the value. */
  Versions: Record<string, string>;
}

export function Settings({ name, namespace }: { name: string; namespace: string }) {
  const url = operation("stack-variables", name, namespace);
  const live = usePolled<Variables>(url, 15_000);
  const shared = { url, namespace, subject: `nomad/jobs/~env-${name}`, done: live.reload };
  const isEditing = useSignal(false);
  const redeploy = (label: string, pull?: string) => {
    const planUrl = operation("stack-redeploy", name, namespace, { pull });
    return <PlannedAction label={label} needs="submit-job" namespace={namespace} primary={!pull} confirm="Deploy" ask={`Deploy a new release of ${name}?`} planUrl={planUrl} run={(plan) => deploy(name, namespace, planUrl, plan)} />;
  };
  const isPending = Object.values(live.data?.Variables ?? {}).includes("pending");
  return (
    <>
      <Box title="Environment variables" tools={<div class="buttons">{isPending && redeploy("Deploy changes")}<SetVariable {...shared} /></div>}>
        <Loaded live={live}>
          {({ Variables, Versions }) => (
            <Table<[string, string]>
              what="variable"
              rows={Object.entries(Variables)}
              rowKey={([variable]) => variable}
              columns={[
                { title: "Name", cell: ([variable]) => <b class="wrap">{variable}</b> },
                { title: "Value", cell: ([, state]) => <Status status={PROBLEMS[state] ?? state} tone={state === "deployed" ? "good" : PROBLEMS[state] ? "warning" : "unknown"} /> },
                actions(([variable]) => {
                  const version = Versions[variable];
                  if (!version) return <SetVariable {...shared} suggested={variable} />;
                  return (
                    <>
                      <SetVariable {...shared} variable={variable} />
                      <RemoveVariable {...shared} variable={variable} version={version} />
                    </>
                  );
                }),
              ]}
              empty={<p class="quiet">A variable appears here once the Compose file refers to it, as in <code>{"API_KEY: ${API_KEY}"}</code>.</p>}
            />
          )}
        </Loaded>
      </Box>
      <Box title="Images" tools={redeploy("Check for updates", "true")}>
        <p class="quiet">A release keeps its images when their tags move in the registry.</p>
      </Box>
      <Box title="Compose file" tools={allows("submit-job", namespace) && !isEditing.value && <button type="button" onClick={() => (isEditing.value = true)}>Edit</button>}>
        <p class="quiet">
          To run a service every night, give it <code>x-nomadpy-schedule: "0 3 * * *"</code>. If you also deploy with <code>nomadpy up</code>, edit the file in your checkout instead, because it replaces this one.
        </p>
        {isEditing.value && <EditApplicationForm name={name} namespace={namespace} cancel={() => (isEditing.value = false)} />}
      </Box>
    </>
  );
}

interface VariableProps {
  url: string;
  namespace: string;
  subject: string;
  done: () => void;
}

/** Change a stored `variable`, or add one. suggested: a name that the Compose file uses. */
function SetVariable({ url, variable, suggested = "", ...props }: VariableProps & { variable?: string; suggested?: string }) {
  const load = async (signal: AbortSignal) => ({ [variable ?? ""]: variable && (await get<Variables>(url, { signal })).Versions[variable] });
  const run = async ({ name, value }: { name: string; value: string }, versions: Record<string, string | undefined>) => {
    await put(url, { Variables: { [name.trim()]: value }, Versions: versions });
    return `Saved ${name.trim()}. It is not deployed yet`;
  };
  const known = variable ?? suggested;
  const title = known ? `Change ${known}` : "Add a variable";
  return (
    <Action {...props} form={variable ? "application-variable-edit" : "application-variable-new"} label={known ? "Change" : "Add"} name={title} needs="variables:write" ask={title} confirm="Save" isSecret load={load} initial={() => ({ name: known, value: "" })} run={run}>
      {({ name, value }) => (
        <>
          {!known && <Field label="Name" required value={name} />}
          <Field label="New value" required rows={2} value={value} hint="Most database images read their password only when they first start, so change it in the database too." />
        </>
      )}
    </Action>
  );
}

function RemoveVariable({ url, variable, version, ...props }: VariableProps & { variable: string; version: string }) {
  const run = async () => {
    await put(url, { Variables: { [variable]: null }, Versions: { [variable]: version } });
    return `Removed ${variable}`;
  };
  return (
    <Action {...props} label="Remove" name={`Remove ${variable}`} needs="variables:write" danger ask={`Remove ${variable}?`} run={run}>
      <p>This deletes its stored value. The running services do not change.</p>
    </Action>
  );
}
