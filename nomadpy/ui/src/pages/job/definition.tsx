/** View and edit a job's source. */
import { useSignal } from "@preact/signals";
import { path, withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { topicOf } from "../../api/topics.ts";
import { Code } from "../../components/code.tsx";
import { JobEditor } from "../../components/job-editor.tsx";
import { fileOf } from "../../job-plan.ts";
import type { JobPartProps } from "./props.ts";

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
  const editing = useSignal(false);
  const query = { namespace: job.Namespace, version: job.Version };
  const live = useLive<Submission>(withQuery(path`/v1/job/${job.ID}/submission`, query), [topicOf("Job", job.ID)]);
  if (!live.data && !live.error) return <p class="quiet loading">Loading…</p>;
  // A job submitted through the API has no source, so show its JSON instead.
  const source = live.data?.Source || fileOf(job);
  if (editing.value) {
    return (
      <JobEditor
        source={source}
        variables={variablesOf(live.data)}
        namespace={job.Namespace}
        cancel={() => (editing.value = false)}
      />
    );
  }
  return (
    <>
      <div class="table-tools">
        <button type="button" class="primary" onClick={() => (editing.value = true)}>
          Edit
        </button>
        {!live.data?.Source && <span class="hint">This job was submitted without a job file, so its JSON is shown instead.</span>}
      </div>
      <Code text={source} label="Job file" />
    </>
  );
}
