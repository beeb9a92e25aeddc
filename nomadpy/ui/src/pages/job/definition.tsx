/** View and edit a job's source. */
import { useSignal } from "@preact/signals";
import { path, withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { topicOf } from "../../api/topics.ts";
import { useModule } from "../../components/lazy.tsx";
import { Segments } from "../../components/page.tsx";
import { Refusal } from "../../components/states.tsx";
import { fileOf } from "../../job-plan.ts";
import { allows } from "../../permissions.ts";
import { isWorkerPool, type JobPartProps } from "./props.ts";

const FORMATS = [["file", "Job file"], ["json", "Full definition"]] as const;

interface Submission {
  Source: string;
  Format: string;
  Variables: string;
  VariableFlags: Record<string, string> | null;
}

/** The job's input variables, as a variable file. Command-line values are strings unless they are lists or maps. */
function variablesOf(submission: Submission | undefined): string {
  const flags = Object.entries(submission?.VariableFlags ?? {});
  const lines = flags.map(([name, value]) => `${name} = ${/^[[{]/.test(value) ? value : JSON.stringify(value)}`);
  return [submission?.Variables ?? "", ...lines].filter(Boolean).join("\n");
}

export function Definition({ job }: JobPartProps) {
  // A copy, so that the edit outlives a new version of the job or a failed request.
  const draft = useSignal<{ source: string; variables: string; version: number } | undefined>(undefined);
  const format = useSignal("file");
  const query = { namespace: job.Namespace, version: job.Version };
  const live = useLive<Submission>(withQuery(path`/v1/job/${job.ID}/submission`, query), [topicOf("Job", job.ID)]);
  const { module, failure } = useModule(() => import("../../editor/job-editor.tsx"));
  if (failure) return failure;
  if (module && draft.value) {
    const { source, variables, version } = draft.value;
    return (
      <>
        {version !== job.Version && (
          <p class="stale">
            The job changed from version {version} to {job.Version} while you were editing. The plan shows what your file would undo.
          </p>
        )}
        <module.JobEditor source={source} variables={variables} namespace={job.Namespace} existing={{ id: job.ID, cancel: () => (draft.value = undefined) }} />
      </>
    );
  }
  if (live.error && live.error.status !== 404) return <Refusal error={live.error} retry={live.reload} />;
  if (!module || (!live.data && !live.error)) return <p class="quiet loading">Loading…</p>;
  const { CodeEditor } = module;
  // A job submitted through the API has no source, so show its JSON instead.
  const isRedacted = live.data?.Source === "<redacted>";
  const stored = isRedacted ? "" : live.data?.Source;
  const source = stored || fileOf(job);
  const shown = format.value === "json" ? fileOf(job) : source;
  // The agent cannot read the files that were next to the job file, but the full definition has their contents.
  const readsFiles = /\b(file|filebase64|fileexists|fileset|templatefile|abspath)\(/.test(source);
  return (
    <>
      <div class="table-tools">
        {allows("register-job", job.Namespace) && !isWorkerPool(job) && (
          <button type="button" class="primary" onClick={() => (draft.value = { source: readsFiles ? fileOf(job) : shown, variables: variablesOf(live.data), version: job.Version })}>
            Edit
          </button>
        )}
        {stored && <Segments label="Format" options={FORMATS} value={format.value} choose={(value) => (format.value = value)} />}
        {readsFiles && <span class="hint">This job file reads local files, so Edit opens the full definition instead.</span>}
        {isRedacted && <span class="hint">Your token cannot read this job's secrets, so its JSON is shown without them.</span>}
        {!live.data?.Source && <span class="hint">This job was submitted without a job file, so its JSON is shown instead.</span>}
      </div>
      <CodeEditor key={shown} source={shown} label="Job file" />
    </>
  );
}
