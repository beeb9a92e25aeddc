/** An action whose confirmation shows an operation's dry run. It cannot be confirmed if the dry run fails. */
import { useSignal } from "@preact/signals";
import { get, put } from "../api/client.ts";
import type { Printed } from "../api/operations.ts";
import { Action, type ActionProps } from "./dialog.tsx";

interface Props extends Omit<ActionProps, "run"> {
  planUrl: string;
  planBody?: object;
  /** Replaces the dry run's output. */
  describe?: (plan: Printed) => string;
  run: (plan?: Printed) => Promise<string | void>;
}

export function PlannedAction({ planUrl, planBody, describe = (plan) => plan.Output, children, run, ...action }: Props) {
  const plan = useSignal<Printed | undefined>(undefined);
  const fetchPlan = (signal: AbortSignal) => (planBody ? put<Printed>(planUrl, planBody, { signal, waitMs: 150_000 }) : get<Printed>(planUrl, { signal, waitMs: 150_000 }));
  return (
    <Action {...action} run={() => run(plan.value)} load={async (signal) => (plan.value = await fetchPlan(signal))}>
      {children}
      {plan.value?.Warnings && <p class="failure after">{plan.value.Warnings}</p>}
      <pre class="block after" tabIndex={0} role="region" aria-label="Plan">
        {plan.value && describe(plan.value)}
      </pre>
      {plan.value?.Diff && (
        <details class="after">
          <summary>Job diff</summary>
          <pre class="block after" tabIndex={0} role="region" aria-label="Job diff">
            {plan.value.Diff}
          </pre>
        </details>
      )}
    </Action>
  );
}
