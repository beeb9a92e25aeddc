/** The form that starts a run of a parameterized job. */
import { path, put, withQuery } from "../../api/client.ts";
import { lacksRuns, startRun } from "../../api/runs.ts";
import type { Job } from "../../api/types.ts";
import { base64Of } from "../../base64.ts";
import { Action } from "../../components/dialog.tsx";
import { type Bound, Field, FileField } from "../../components/field.tsx";
import type { Attempt } from "../../components/form.tsx";
import { duration, percent } from "../../format.ts";
import { go, jobLink, runLink } from "../../router.ts";

type Entries = Record<string, string>;

/** The idempotency key of each draft. A retry cannot start a second run, and an edit gets a new key. */
const keys = new WeakMap<object, string>();

/** The label of each setting that a job's `runs` block can let callers override. */
const OVERRIDES = { Count: "Instances", TimeLimit: "Time limit", Retries: "Retries", Priority: "Priority", CPU: "CPU in MHz", MemoryMB: "Memory in MB" };

export function Dispatch({ job }: { job: Job }) {
  const { ID: id, Namespace: namespace } = job;
  const required = job.ParameterizedJob?.MetaRequired ?? [];
  const optional = job.ParameterizedJob?.MetaOptional ?? [];
  const payloads = job.ParameterizedJob?.Payload ?? "optional";
  const initial = { meta: {} as Entries, overrides: {} as Entries, payload: "", files: [] as File[] };
  const run = async (values: typeof initial, _loaded: undefined, { signal, report }: Attempt) => {
    const { meta, overrides, payload, files } = values;
    const body = { Meta: Object.fromEntries(filled(meta)), Payload: base64Of(payload) };
    const form = new FormData();
    form.append("Meta", JSON.stringify(body.Meta));
    form.append("Payload", body.Payload);
    for (const [name, value] of filled(overrides)) form.append(name, value);
    for (const file of files) form.append("input", file);
    const showProgress = (fraction: number) => files.length && report(fraction < 1 ? `Uploading: ${percent(fraction)}` : "Storing the files…");
    if (!keys.has(values)) keys.set(values, `auto-${crypto.getRandomValues(new Uint32Array(4)).join("-")}`);
    try {
      const started = await startRun(withQuery(path`/v1/job/${id}/runs`, { namespace }), form, keys.get(values)!, signal, showProgress);
      go(runLink(started.ID));
    } catch (cause) {
      // Only Nomad's route works before an upgrade is finalized, and for a job that is also periodic.
      if (!(lacksRuns(cause) || job.Periodic) || signal.aborted || files.length || filled(overrides).length) throw cause;
      const created = await put<{ DispatchedJobID: string }>(withQuery(path`/v1/job/${id}/dispatch`, { namespace }), body);
      go(jobLink(created.DispatchedJobID, namespace));
    }
    return "Dispatched";
  };
  return (
    <Action form="job-dispatch" label="Dispatch" needs="dispatch-job" namespace={namespace} subject={id} primary ask={`Dispatch ${job.Name}`} whileRunning="cancel" initial={() => ({ ...initial })} run={run}>
      {({ meta, overrides, payload, files }) => (
        <>
          {[...required, ...optional].map((name) => (
            <Entry key={name} name={name} label={name} values={meta} required={required.includes(name)} />
          ))}
          <FileField label="Input files (optional)" value={files} multiple hint="The task finds them in $NOMAD_INPUT_DIR." />
          {payloads !== "forbidden" && <Field label={payloads === "required" ? "Payload" : "Payload (optional)"} required={payloads === "required"} rows={3} value={payload} />}
          {Object.entries(OVERRIDES).map(([name, label]) => {
            const limit = job.RunPolicy?.[`Max${name}`];
            if (!limit) return null;
            const hint = name === "TimeLimit" ? `Such as 90s, and at most ${duration(limit / 1e9)}` : `At most ${limit}`;
            return <Entry key={name} name={name} label={label} values={overrides} hint={hint} pattern={name === "TimeLimit" ? undefined : "\\d+"} />;
          })}
        </>
      )}
    </Action>
  );
}

const filled = (entries: Entries) => Object.entries(entries).filter(([, value]) => value);

function Entry({ name, label, values, required, hint, pattern }: { name: string; label: string; values: Bound<Entries>; required?: boolean; hint?: string; pattern?: string }) {
  return (
    <label>
      <span>{required ? label : `${label} (optional)`}</span>
      <input required={required} pattern={pattern} value={values.value[name] ?? ""} onInput={(event) => (values.value = { ...values.value, [name]: event.currentTarget.value })} />
      {hint && <small class="hint">{hint}</small>}
    </label>
  );
}
