/** An application's variables, images and Compose file. Each change becomes a release. */
import { useSignal } from "@preact/signals";
import { put } from "../../api/client.ts";
import { usePolled } from "../../api/every.ts";
import { useLive } from "../../api/live.ts";
import { operation, type Printed } from "../../api/operations.ts";
import { Action } from "../../components/dialog.tsx";
import { Field } from "../../components/field.tsx";
import { Box } from "../../components/page.tsx";
import { PlannedAction } from "../../components/planned-action.tsx";
import { actions } from "../../components/resource-list.tsx";
import { Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { Table } from "../../components/table.tsx";
import { ComposeForm, deploy } from "../../editor/compose-form.tsx";

const PROBLEMS: Record<string, string> = { pending: "not deployed yet", unused: "not in the Compose file" };

export function Settings({ name, namespace }: { name: string; namespace: string }) {
  const url = operation("stack-variables", name, namespace);
  const live = usePolled<{ Variables: Record<string, string> }>(url, 15_000);
  const isEditing = useSignal(false);
  const redeploy = (label: string, pull?: string) => {
    const planUrl = operation("stack-redeploy", name, namespace, { pull });
    return <PlannedAction label={label} primary={!pull} confirm="Deploy" ask={`Deploy a new release of ${name}?`} planUrl={planUrl} run={(plan) => deploy(name, namespace, planUrl, undefined, plan)} />;
  };
  const isPending = Object.values(live.data?.Variables ?? {}).includes("pending");
  return (
    <>
      <Box title="Environment variables" tools={<div class="buttons">{isPending && redeploy("Deploy changes")}<SetVariable url={url} done={live.reload} /></div>}>
        <Loaded live={live}>
          {({ Variables }) => (
            <Table<[string, string]>
              what="variable"
              rows={Object.entries(Variables)}
              rowKey={([variable]) => variable}
              columns={[
                { title: "Name", cell: ([variable]) => <b class="wrap">{variable}</b> },
                { title: "Value", cell: ([, state]) => <Status status={PROBLEMS[state] ?? state} tone={state === "deployed" ? "good" : PROBLEMS[state] ? "warning" : "unknown"} /> },
                actions(([variable]) => <SetVariable url={url} variable={variable} done={live.reload} />),
              ]}
              empty={<p class="quiet">A variable appears here once the Compose file refers to it, as in <code>{"API_KEY: ${API_KEY}"}</code>.</p>}
            />
          )}
        </Loaded>
      </Box>
      <Box title="Images" tools={redeploy("Check for updates", "true")}>
        <p class="quiet">A release keeps its images when their tags move in the registry.</p>
      </Box>
      <Box title="Compose file" tools={<button type="button" aria-pressed={isEditing.value} onClick={() => (isEditing.value = !isEditing.value)}>Edit</button>}>
        <p class="quiet">
          To run a service every night, give it <code>x-nomadpy-schedule: "0 3 * * *"</code>. If you also deploy with <code>nomadpy up</code>, edit the file in your checkout instead, because it replaces this one.
        </p>
        {isEditing.value && <RunningFile name={name} namespace={namespace} />}
      </Box>
    </>
  );
}

function RunningFile({ name, namespace }: { name: string; namespace: string }) {
  const live = useLive<Printed & { Compose: string }>(operation("stack-compose", name, namespace), []);
  return <Loaded live={live}>{({ Compose }) => <ComposeForm stack={name} namespace={namespace} source={Compose} />}</Loaded>;
}

function SetVariable({ url, variable = "", done }: { url: string; variable?: string; done: () => void }) {
  const [name, value] = [useSignal(variable), useSignal("")];
  const run = async () => {
    await put(url, { Variables: { [name.value]: value.value } });
    done();
    return `Saved ${name.value}. It is not deployed yet`;
  };
  const title = variable ? `Change ${variable}` : "Add a variable";
  return (
    <Action label={variable ? "Change" : "Add"} name={title} ask={title} confirm="Save" load={async () => (value.value = "")} run={run}>
      <div class="form">
        {!variable && <Field label="Name" required value={name} />}
        <Field label="New value" rows={2} value={value} hint="Most database images read their password only when they first start, so change it in the database too." />
      </div>
    </Action>
  );
}
