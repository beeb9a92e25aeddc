/** A job file editor. It shows the plan first, and submits exactly what was planned. */
import type { Diagnostic } from "@codemirror/lint";
import { useSignal } from "@preact/signals";
import { ListChecks } from "lucide-preact";
import { useMemo } from "preact/hooks";
import { ApiError, put, withQuery } from "../api/client.ts";
import { announce } from "../components/announce.tsx";
import { Empty } from "../components/states.tsx";
import { Mark } from "../components/status.tsx";
import { errorsIn, isJson } from "../job-plan.ts";
import { go, jobLink } from "../router.ts";
import { CodeEditor } from "./code-editor.tsx";
import { ComposeForm, isCompose } from "./compose-form.tsx";
import { assignments, inputVariables, variableFile } from "./hcl.ts";
import { PlanView } from "./plan-view.tsx";
import { parse, type Planned, planOf } from "./plan.ts";
import { VariablesForm } from "./variables-form.tsx";

export { CodeEditor };

interface EditorProps {
  source: string;
  /** The contents of a variable file. */
  variables?: string;
  /** The namespace for job files that do not set one. */
  namespace: string;
  cancel?: () => void;
}

export function JobEditor({ source, variables = "", namespace, cancel }: EditorProps) {
  const text = useSignal(source);
  const values = useSignal(useMemo(() => assignments(variables), []));
  const planned = useSignal<{ inputs: string; result: Planned } | undefined>(undefined);
  const failure = useSignal("");
  const busy = useSignal(false);
  const declared = useMemo(() => (isJson(text.value) ? [] : inputVariables(text.value)), [text.value]);
  const file = variableFile(values.value);
  // A plan is void as soon as its inputs change, even if that happens while it is being computed.
  const inputs = JSON.stringify([text.value, file]);
  const found = planned.value?.inputs === inputs ? planned.value.result : undefined;

  const attempt = async (what: () => Promise<void>) => {
    busy.value = true;
    failure.value = "";
    try {
      await what();
    } catch (cause) {
      failure.value = cause instanceof Error ? cause.message : String(cause);
    } finally {
      busy.value = false;
    }
  };
  const plan = () =>
    attempt(async () => {
      planned.value = undefined;
      planned.value = { inputs, result: await planOf(text.value, file, namespace) };
    });
  const run = ({ job, namespace: place, plan: seen }: Planned) =>
    attempt(async () => {
      const submission = { Source: text.value, Format: isJson(text.value) ? "json" : "hcl2", Variables: file };
      const body = { Job: job, EnforceIndex: true, JobModifyIndex: seen.JobModifyIndex, Submission: submission };
      await put(withQuery("/v1/jobs", { namespace: place }), body);
      announce(`Submitted ${String(job["Name"] ?? job["ID"])}`);
      go(jobLink(String(job["ID"]), place));
      cancel?.();
    });
  const check = async (current: string): Promise<Diagnostic[]> => {
    try {
      if (current.trim()) await parse(current, file, namespace);
      return [];
    } catch (cause) {
      // Planning reports any other failure, such as a missing permission.
      if (cause instanceof ApiError && cause.status !== 400) return [];
      return errorsIn(current, (cause as Error).message).map((error) => ({ ...error, severity: "error" }));
    }
  };

  if (!cancel && isCompose(text.value)) return <ComposeForm source={text.value} namespace={namespace} />;
  return (
    <div class="editor">
      <div>
        <CodeEditor
          label="Job file (HCL or JSON)"
          source={source}
          change={(value) => ([text.value, failure.value] = [value, ""])}
          check={check}
          checkKey={file}
          submit={() => void plan()}
        />
        {failure.value && (
          <p class="failure" role="alert">
            {failure.value.replaceAll("<nil>: ", "")}
          </p>
        )}
        <div class="buttons">
          <button type="button" class={found ? undefined : "primary"} disabled={busy.value || !text.value.trim()} onClick={() => void plan()}>
            {busy.value && !found ? "Planning…" : "Plan"}
          </button>
          {found && (
            <button type="button" class="primary" disabled={busy.value} onClick={() => void run(found)}>
              {busy.value ? "Submitting…" : "Run job"}
            </button>
          )}
          {cancel && (
            <button type="button" onClick={cancel}>
              Cancel
            </button>
          )}
          <span class="hint">Ctrl-Space lists the fields of a block. Ctrl-Enter plans.</span>
        </div>
      </div>
      <div>
        {declared.length > 0 && <VariablesForm variables={declared} values={values.value} change={(next) => (values.value = next)} />}
        {found && !cancel && found.plan.JobModifyIndex > 0 && (
          <p class="notice">
            <Mark tone="warning" />
            <span>Job {String(found.job["ID"])} already exists. Running this file updates it.</span>
          </p>
        )}
        {found ? (
          <PlanView planned={found} />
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
