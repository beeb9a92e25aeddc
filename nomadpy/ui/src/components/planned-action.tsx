/** An action whose confirmation shows an operation's dry run. It cannot be confirmed if the dry run fails. */
import type { ComponentChildren } from "preact";
import { get } from "../api/client.ts";
import { OPERATION_MS, type Printed } from "../api/operations.ts";
import { WithCode } from "./with-code.tsx";
import { Action, type ButtonProps } from "./dialog.tsx";
import { Warning } from "./form.tsx";

interface Props extends ButtonProps {
  confirm: string;
  planUrl: string;
  run: (plan: Printed) => Promise<string>;
  children?: ComponentChildren;
}

export function PlannedAction({ planUrl, children, run, ...action }: Props) {
  return (
    <Action {...action} load={(signal) => get<Printed>(planUrl, { signal, waitMs: OPERATION_MS })} run={(_values, plan) => run(plan)}>
      {(_fields, plan) => (
        <>
          {children}
          <PlanDetails plan={plan} />
        </>
      )}
    </Action>
  );
}

/** Warnings are red only if the plan loses data. */
export function PlanDetails({ plan }: { plan: Printed }) {
  return (
    <>
      {plan.Warnings && (plan.Consent ? <p class="failure"><WithCode text={plan.Warnings} /></p> : <Warning text={plan.Warnings} />)}
      <pre class="block" tabIndex={0} role="region" aria-label="Plan">
        {plan.Output}
      </pre>
      {plan.Diff && (
        <details>
          <summary>Job diff</summary>
          <pre class="block after" tabIndex={0} role="region" aria-label="Job diff">
            {plan.Diff}
          </pre>
        </details>
      )}
    </>
  );
}
