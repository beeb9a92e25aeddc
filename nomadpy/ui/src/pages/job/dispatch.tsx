/** The form that starts a run of a parameterized job. */
import { type Signal, useSignal } from "@preact/signals";
import { path, put, withQuery } from "../../api/client.ts";
import { lacksRuns, startRun } from "../../api/runs.ts";
import type { Job } from "../../api/types.ts";
import { Action } from "../../components/dialog.tsx";
import { Field } from "../../components/field.tsx";
import { duration, percent } from "../../format.ts";
import { go, jobLink, runLink } from "../../router.ts";

type Values = Signal<Record<string, string>>;

/** The label of each setting that a job's `runs` block can let callers override. */
const OVERRIDES = { Count: "Instances", TimeLimit: "Time limit", Retries: "Retries", Priority: "Priority", CPU: "CPU in MHz", MemoryMB: "Memory in MB" };

export function Dispatch({ job }: { job: Job }) {
  const { ID: id, Namespace: namespace } = job;
  const required = job.ParameterizedJob?.MetaRequired ?? [];
  const optional = job.ParameterizedJob?.MetaOptional ?? [];
  const payloads = job.ParameterizedJob?.Payload ?? "optional";
  const meta: Values = useSignal({});
  const overrides: Values = useSignal({});
  const payload = useSignal("");
  const files = useSignal<File[]>([]);
  const key = useSignal("");
  const progress = useSignal("");
  const reset = async () => {
    files.value = [];
    key.value = `auto-${crypto.getRandomValues(new Uint32Array(4)).join("-")}`;
  };
  const showProgress = (fraction: number) => {
    if (files.value.length) progress.value = fraction < 1 ? `Uploading: ${percent(fraction)}` : "Storing the files…";
  };
  const run = async (signal: AbortSignal) => {
    const body = { Meta: Object.fromEntries(filled(meta)), Payload: btoa(String.fromCharCode(...new TextEncoder().encode(payload.value))) };
    const form = new FormData();
    form.append("Meta", JSON.stringify(body.Meta));
    form.append("Payload", body.Payload);
    for (const [name, value] of filled(overrides)) form.append(name, value);
    for (const file of files.value) form.append("input", file);
    try {
      const started = await startRun(withQuery(path`/v1/job/${id}/runs`, { namespace }), form, key.value, signal, showProgress);
      go(runLink(started.ID));
    } catch (cause) {
      // Only Nomad's route works before an upgrade is finalized, and for a job that is also periodic.
      if (!(lacksRuns(cause) || job.Periodic) || signal.aborted || files.value.length || filled(overrides).length) throw cause;
      const created = await put<{ DispatchedJobID: string }>(withQuery(path`/v1/job/${id}/dispatch`, { namespace }), body);
      go(jobLink(created.DispatchedJobID, namespace));
    } finally {
      progress.value = "";
    }
    return "Dispatched";
  };
  return (
    <Action label="Dispatch" primary ask={`Dispatch ${job.Name}`} load={reset} run={run}>
      <div class="form">
        {[...required, ...optional].map((name) => (
          <Entry key={name} name={name} label={name} values={meta} required={required.includes(name)} />
        ))}
        <label>
          <span>Input files (optional)</span>
          <input type="file" multiple onChange={(event) => (files.value = [...(event.currentTarget.files ?? [])])} />
          <small class="hint">The task finds them in $NOMAD_INPUT_DIR.</small>
        </label>
        {payloads !== "forbidden" && <Field label={payloads === "required" ? "Payload" : "Payload (optional)"} required={payloads === "required"} rows={3} value={payload} />}
        {Object.entries(OVERRIDES).map(([name, label]) => {
          const limit = job.RunPolicy?.[`Max${name}`];
          if (!limit) return null;
          const hint = name === "TimeLimit" ? `Such as 90s, and at most ${duration(limit / 1e9)}` : `At most ${limit}`;
          return <Entry key={name} name={name} label={label} values={overrides} hint={hint} />;
        })}
      </div>
      <p role="status">{progress.value}</p>
    </Action>
  );
}

const filled = (values: Values) => Object.entries(values.value).filter(([, value]) => value);

function Entry({ name, label, values, required, hint }: { name: string; label: string; values: Values; required?: boolean; hint?: string }) {
  return (
    <label>
      <span>{required ? label : `${label} (optional)`}</span>
      <input required={required} value={values.value[name] ?? ""} onInput={(event) => (values.value = { ...values.value, [name]: event.currentTarget.value })} />
      {hint && <small class="hint">{hint}</small>}
    </label>
  );
}
