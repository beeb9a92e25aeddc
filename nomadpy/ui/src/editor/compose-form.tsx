/** Deploy a pasted Compose file, with the plan and guards of `nomadpy up`. */
import { get, put } from "../api/client.ts";
import { OPERATION_MS, operation, type Printed } from "../api/operations.ts";
import { announce } from "../components/announce.tsx";
import { showForm } from "../components/dialog.tsx";
import { Checkbox, Field, NamespaceChoice } from "../components/field.tsx";
import { type Fields, Form } from "../components/form.tsx";
import { PlanDetails } from "../components/planned-action.tsx";
import { applicationLink, go } from "../router.ts";
import { useUnsaved } from "../unsaved.ts";

export const isCompose = (text: string): boolean => /^\uFEFF?services\s*:/m.test(text) && !/^\s*job\b/im.test(text.split(/^\uFEFF?services/m)[0]!);

const nameIn = (source: string): string => /^name: *["']?([a-z0-9-]+)["']?\s*$/m.exec(source)?.[1] ?? "";

/** Submit exactly the plan that the user has seen, and show the page on which it rolls out. */
export async function deploy(name: string, namespace: string, url: string, plan: Printed, body?: object): Promise<string> {
  const result = await put<Printed & { Changed: boolean }>(url, { ...body, Seals: plan.Seals }, { waitMs: OPERATION_MS });
  const seen = new Set(plan.Warnings.split("\n"));
  const notes = result.Warnings.split("\n").filter((line) => !seen.has(line)).join("\n").trim();
  if (notes) announce(notes, "note");
  go(applicationLink(name, namespace));
  return result.Changed ? `Deploying ${name}` : `Nothing has changed in ${name}`;
}

async function review(name: string, namespace: string, body: object): Promise<void> {
  const url = operation("stack-compose", name, namespace);
  const plan = await put<Printed>(url, { ...body, DryRun: true }, { waitMs: OPERATION_MS });
  showForm(`Deploy ${name}?`, { namespace, confirm: "Deploy", children: <PlanDetails plan={plan} />, run: () => deploy(name, namespace, url, plan, body) });
}

function FileFields({ text, env }: Fields<{ text: string; env: string }>) {
  return (
    <>
      <Field label="compose.yaml" rows={18} value={text} required hint="Its images must be in a registry. For builds and local files, use nomadpy up." />
      <Field label=".env (optional)" rows={3} value={env} hint="Variables that you leave out keep their stored values." />
    </>
  );
}

/** source: text that the user has already entered elsewhere. */
export function NewApplicationForm({ source = "", namespace }: { source?: string; namespace: string }) {
  useUnsaved(() => source !== "");
  // The name follows the file's until the user types one.
  const initial = { name: null as string | null, namespace, text: source, env: "" };
  const run = (values: typeof initial) => review(values.name ?? nameIn(values.text), values.namespace, { Compose: values.text, Env: values.env });
  return (
    <Form form="application-new" confirm="Review and deploy" initial={initial} run={run}>
      {(fields) => {
        const name = {
          get value() {
            return fields.name.value ?? nameIn(fields.text.value);
          },
          set value(typed) {
            fields.name.value = typed;
          },
        };
        return (
          <>
            <Field label="Application name" value={name} required pattern="[a-z0-9]+(-[a-z0-9]+)*" hint="Use lowercase letters, digits and hyphens." />
            <NamespaceChoice value={fields.namespace} needs="submit-job" />
            <FileFields text={fields.text} env={fields.env} />
          </>
        );
      }}
    </Form>
  );
}

export function EditApplicationForm({ name, namespace, cancel }: { name: string; namespace: string; cancel: () => void }) {
  return (
    <Form
      form="application-edit"
      confirm="Review and deploy"
      load={async (signal) => ({ Compose: (await get<{ Compose: string }>(operation("stack-compose", name, namespace), { signal })).Compose })}
      initial={({ Compose }) => ({ text: Compose, env: "", prune: false })}
      run={({ text, env, prune }, { Compose }) => review(name, namespace, { Compose: text, Env: env, Prune: prune, PreviousCompose: Compose })}
      cancel={cancel}
    >
      {({ text, env, prune }) => (
        <>
          <FileFields text={text} env={env} />
          <Checkbox label="Remove the services that are no longer in the file" value={prune} />
        </>
      )}
    </Form>
  );
}
