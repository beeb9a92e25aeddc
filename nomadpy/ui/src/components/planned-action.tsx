/** An action whose confirmation shows an operation's dry run. It cannot be confirmed if the dry run fails. */
import { useSignal } from "@preact/signals";
import { get } from "../api/client.ts";
import type { Printed } from "../api/operations.ts";
import { Action, type ActionProps } from "./dialog.tsx";

interface Props extends Omit<ActionProps, "run"> {
  planUrl: string;
  run: (plan?: Printed) => Promise<string | void>;
}

export function PlannedAction({ planUrl, children, run, ...action }: Props) {
  const plan = useSignal<Printed | undefined>(undefined);
  return (
    <Action {...action} run={() => run(plan.value)} load={async (signal) => (plan.value = await get<Printed>(planUrl, { signal }))}>
      {children}
      {plan.value?.Warnings && <p class="failure after">{plan.value.Warnings}</p>}
      <pre class="block after" tabIndex={0} role="region" aria-label="Plan">
        {plan.value?.Output}
      </pre>
    </Action>
  );
}
