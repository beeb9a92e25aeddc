/** A job file editor. It shows the plan first, and submits exactly what was planned. */
import type { Diagnostic } from "@codemirror/lint";
import { useSignal } from "@preact/signals";
import { ListChecks } from "lucide-preact";
import { useMemo } from "preact/hooks";
import { ApiError, put, withQuery } from "../api/client.ts";
import { NamespaceChoice } from "../components/field.tsx";
import { useForm, Warning } from "../components/form.tsx";
import { Empty } from "../components/states.tsx";
import { errorsIn, isJson } from "../job-plan.ts";
import { go, jobLink } from "../router.ts";
import { CodeEditor } from "./code-editor.tsx";
import { isCompose, NewApplicationForm } from "./compose-form.tsx";
import { assignments, inputVariables, variableFile } from "./hcl.ts";
import { parse, type Planned, planOf } from "./plan.ts";
import { PlanView } from "./plan-view.tsx";
import { VariablesForm } from "./variables-form.tsx";

export { CodeEditor };

interface EditorProps {
  source: string;
  /** The contents of a variable file. */
  variables?: string;
  /** The namespace for job files that do not set one. */
  namespace: string;
  /** The job to update. Without it, the job must not exist yet. */
  existing?: { id: string; cancel: () => void };
}

export function JobEditor({ source, variables = "", namespace, existing }: EditorProps) {
  const initial = useMemo(() => ({ text: source, assigned: [...assignments(variables)], namespace }), []);
  type Values = typeof initial;
  const planned = useSignal<{ values: Values; result: Planned } | undefined>(undefined);
  const fileOf = (values: Values) => variableFile(new Map(values.assigned));

  const plan = async (values: Values) => {
    planned.value = undefined;
    const result = await planOf(values.text, fileOf(values), values.namespace);
    const target = `job ${result.job["ID"]} in namespace ${result.namespace}`;
    if (!existing && result.plan.JobModifyIndex) throw new Error(`The ${target} already exists. Choose another name, or edit it on its Definition tab.`);
    if (existing && (result.job["ID"] !== existing.id || result.namespace !== namespace)) {
      throw new Error(`This file describes the ${target}, but you are editing ${existing.id} in namespace ${namespace}. To create another job, use New job.`);
    }
    planned.value = { values, result };
  };
  /** The first submission plans, and the second one runs that plan. */
  const run = async (values: Values) => {
    if (planned.value?.values !== values) return void (await plan(values));
    const { job, namespace: target, plan: seen } = planned.value.result;
    const submission = { Source: values.text, Format: isJson(values.text) ? "json" : "hcl2", Variables: fileOf(values) };
    try {
      await put(withQuery("/v1/jobs", { namespace: target }), { Job: job, EnforceIndex: true, JobModifyIndex: seen.JobModifyIndex, Submission: submission });
    } catch (cause) {
      if (!(cause instanceof ApiError && cause.isConflict)) throw cause;
      await plan(values);
      throw new Error("Not saved, because someone else changed this job after you planned it. Review the new plan, which shows what your file would undo.");
    }
    go(jobLink(String(job["ID"]), target));
    return `Submitted ${String(job["Name"] ?? job["ID"])}`;
  };
  const name = existing ? "job-edit" : "job-new";
  const form = useForm({ form: name, initial, run });
  const { values } = form.state!;
  const { text, assigned } = form.fields;
  // A plan is void as soon as its inputs change, even if that happens while it is being computed.
  const current = planned.value?.values === values ? planned.value.result : undefined;
  const declared = useMemo(() => (isJson(values.text) ? [] : inputVariables(values.text)), [values.text]);
  const planAgain = () => {
    if (form.isBusy) return;
    planned.value = undefined;
    void form.submit();
  };
  const check = async (typed: string): Promise<Diagnostic[]> => {
    try {
      if (typed.trim()) await parse(typed, fileOf(values), values.namespace);
      return [];
    } catch (cause) {
      // Planning reports any other failure, such as a missing permission.
      if (cause instanceof ApiError && cause.status !== 400) return [];
      return errorsIn(typed, (cause as Error).message).map((error) => ({ ...error, severity: "error" }));
    }
  };

  if (!existing && isCompose(values.text)) return <NewApplicationForm source={values.text} namespace={values.namespace} />;
  return (
    <div class="editor" data-form={name}>
      <div>
        <CodeEditor label="Job file (HCL or JSON)" source={source} change={(typed) => (text.value = typed)} check={check} checkKey={fileOf(values)} submit={planAgain} />
        {form.messages}
        <div class="buttons">
          <button type="button" class={current ? undefined : "primary"} disabled={form.isBusy || !values.text.trim()} onClick={planAgain}>
            {form.isBusy && !current ? "Planning…" : "Plan"}
          </button>
          {current && (
            <button type="button" class="primary" disabled={form.isBusy} onClick={() => void form.submit()}>
              {form.isBusy ? "Submitting…" : "Run job"}
            </button>
          )}
          {existing && (
            <button type="button" disabled={form.isBusy} onClick={existing.cancel}>
              Cancel
            </button>
          )}
          <span class="hint">Ctrl-Space lists the fields of a block. Ctrl-Enter plans.</span>
        </div>
      </div>
      <div>
        {!existing && (
          <div class="box form">
            <NamespaceChoice value={form.fields.namespace} needs="register-job" />
          </div>
        )}
        {declared.length > 0 && <VariablesForm variables={declared} values={new Map(values.assigned)} change={(next) => (assigned.value = [...next])} />}
        {current && current.namespace !== values.namespace && <Warning text={`The file sets its own namespace, so this job will run in ${current.namespace}.`} />}
        {current ? (
          <PlanView planned={current} />
        ) : (
          <div class="box">
            <Empty certain icon={ListChecks} title="Plan before you run">
              Planning is a dry run that shows what would change, and whether the job fits.
            </Empty>
          </div>
        )}
      </div>
    </div>
  );
}
