/** Deploy a pasted Compose file, with the plan and guards of `nomadpy up`. */
import { useSignal } from "@preact/signals";
import { put } from "../api/client.ts";
import { operation, type Printed } from "../api/operations.ts";
import { announce } from "../components/announce.tsx";
import { Field } from "../components/field.tsx";
import { PlannedAction } from "../components/planned-action.tsx";
import { applicationLink, go } from "../router.ts";

export const isCompose = (text: string): boolean => /^\uFEFF?services\s*:/m.test(text) && !/^\s*job\b/im.test(text.split(/^\uFEFF?services/m)[0]!);

/** Submit a release, and show the page on which it rolls out. plan: what the user has already seen. */
export async function deploy(name: string, namespace: string, url: string, body?: object, plan?: Printed): Promise<string> {
  const result = await put<Printed & { Changed: boolean }>(url, { ...body, Seals: plan?.Seals }, { waitMs: 150_000 });
  const warnings = result.Warnings.replace(plan?.Warnings ?? "", "").trim();
  if (warnings) announce(warnings, "bad");
  go(applicationLink(name, namespace));
  return result.Changed ? `Deploying ${name}` : `Nothing has changed in ${name}`;
}

/** stack: the application to update. Without it, the user chooses a name. */
export function ComposeForm({ source = "", stack, namespace }: { source?: string; stack?: string; namespace: string }) {
  const [text, env, prune] = [useSignal(source), useSignal(""), useSignal(false)];
  const name = useSignal(stack ?? /^name: *["']?([a-z0-9-]+)["']?\s*$/m.exec(source)?.[1] ?? "");
  const [url, body] = [operation("stack-compose", name.value, namespace), { Compose: text.value, Env: env.value, Prune: prune.value }];
  return (
    <div class="form compose">
      {!stack && <Field label="Application name" value={name} hint="Use lowercase letters, digits and hyphens." />}
      <Field label="compose.yaml" rows={18} value={text} hint="Its images must be in a registry. For builds and local files, use nomadpy up." />
      <Field label=".env (optional)" rows={3} value={env} hint="Variables that you leave out keep their deployed values." />
      {stack && (
        <fieldset>
          <label>
            <input type="checkbox" checked={prune.value} onChange={(event) => (prune.value = event.currentTarget.checked)} /> Remove the services that are no longer in the file
          </label>
        </fieldset>
      )}
      <div class="buttons">
        <PlannedAction
          label="Review and deploy"
          confirm="Deploy"
          primary
          disabled={!name.value || !text.value.trim()}
          ask={`Deploy ${name.value}?`}
          planUrl={url}
          planBody={{ ...body, DryRun: true }}
          run={(plan) => deploy(name.value, namespace, url, body, plan)}
        />
      </div>
    </div>
  );
}
