/** A job file editor. It shows the plan first, and submits exactly what was planned. */
import { useSignal } from "@preact/signals";
import { useRef } from "preact/hooks";
import { ApiError, path, put, withQuery } from "../api/client.ts";
import type { Explanation } from "../api/types.ts";
import { effects, isJson, jobOfJson, offsetOf, placeOf, type Plan } from "../job-plan.ts";
import { go, jobLink } from "../router.ts";
import { announce } from "./announce.tsx";
import { Explained } from "./explained.tsx";
import { Diff } from "./job-diff.tsx";
import { Box } from "./page.tsx";
import { Mark } from "./status.tsx";

interface EditorProps {
  source: string;
  variables?: string;
  /** The namespace for job files that do not set one. */
  namespace: string;
  cancel?: () => void;
}

interface Planned {
  job: Record<string, unknown>;
  namespace: string;
  plan: Plan;
  explanation: Explanation | undefined;
}

export function JobEditor({ source, variables = "", namespace, cancel }: EditorProps) {
  const text = useSignal(source);
  const values = useSignal(variables);
  const planned = useSignal<Planned | undefined>(undefined);
  const failure = useSignal("");
  const busy = useSignal(false);
  const area = useRef<HTMLTextAreaElement>(null);

  const attempt = async (what: () => Promise<void>) => {
    busy.value = true;
    failure.value = "";
    try {
      await what();
    } catch (cause) {
      failure.value = cause instanceof Error ? cause.message : String(cause);
      const place = placeOf(failure.value);
      if (place && area.current) {
        const at = offsetOf(text.value, place);
        area.current.focus();
        area.current.setSelectionRange(at, at);
      }
    } finally {
      busy.value = false;
    }
  };

  const plan = () =>
    attempt(async () => {
      planned.value = undefined;
      planned.value = await planOf(text.value, values.value, namespace);
    });

  const run = ({ job, namespace: place, plan: seen }: Planned) =>
    attempt(async () => {
      const json = isJson(text.value);
      const submission = { Source: text.value, Format: json ? "json" : "hcl2", Variables: values.value };
      const body = { Job: job, EnforceIndex: true, JobModifyIndex: seen.JobModifyIndex, Submission: submission };
      await put(withQuery("/v1/jobs", { namespace: place }), body);
      announce(`Submitted ${String(job["Name"] ?? job["ID"])}`);
      go(jobLink(String(job["ID"]), place));
      cancel?.();
    });

  const change = (value: string) => {
    text.value = value;
    planned.value = undefined;
  };
  const keys = (event: KeyboardEvent) => {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) {
      event.preventDefault();
      void plan();
    }
  };
  const found = planned.value;
  return (
    <div class="editor">
      <label class="field">
        <span>Job file (HCL or JSON)</span>
        <textarea
          ref={area}
          rows={Math.min(36, Math.max(16, text.value.split("\n").length + 1))}
          spellcheck={false}
          autocapitalize="off"
          wrap="off"
          value={text.value}
          onInput={(event) => change(event.currentTarget.value)}
          onKeyDown={keys}
        />
      </label>
      {(values.value || /^\s*variable\s/m.test(text.value)) && (
        <label class="field">
          <span>Variable values</span>
          <textarea
            rows={4}
            spellcheck={false}
            placeholder={'image = "web:1.2"'}
            value={values.value}
            onInput={(event) => {
              values.value = event.currentTarget.value;
              planned.value = undefined;
            }}
          />
        </label>
      )}
      {failure.value && (
        <p class="failure" role="alert">
          {failure.value}
        </p>
      )}
      <div class="buttons">
        <button type="button" class={found ? undefined : "primary"} disabled={busy.value || !text.value.trim()} onClick={() => void plan()}>
          {busy.value && !found ? "Planning…" : "Plan"}
        </button>
        {found && (
          <button type="button" class="primary" disabled={busy.value} onClick={() => void run(found)}>
            {busy.value ? "Registering…" : "Run job"}
          </button>
        )}
        {cancel && (
          <button type="button" onClick={cancel}>
            Cancel
          </button>
        )}
        {!found && <span class="hint">Planning is a dry run that shows what would change.</span>}
      </div>
      {found && <Shown planned={found} />}
    </div>
  );
}

async function planOf(source: string, variables: string, fallback: string): Promise<Planned> {
  const body = { JobHCL: source, Variables: variables, Canonicalize: true };
  const job = isJson(source)
    ? jobOfJson(source)
    : await put<Record<string, unknown>>(withQuery("/v1/jobs/parse", { namespace: fallback }), body);
  if (typeof job["ID"] !== "string" || !job["ID"]) throw new Error('The job has no ID. Add one, such as job "web" { ... }');
  const said = job["Namespace"];
  const namespace = typeof said === "string" && said ? said : fallback;
  const asked = { Job: { ...job, Namespace: namespace }, Diff: true };
  const plan = await put<Plan>(withQuery(path`/v1/job/${job["ID"]}/plan`, { namespace }), asked);
  let explanation: Explanation | undefined;
  if (Object.keys(plan.FailedTGAllocs ?? {}).length) {
    try {
      explanation = await put<Explanation>(withQuery(path`/v1/job/${job["ID"]}/explain`, { namespace }), asked);
    } catch (cause) {
      // The plan is still useful if the token cannot read nodes.
      if (!(cause instanceof ApiError)) throw cause;
    }
  }
  return { job: asked.Job, namespace, plan, explanation };
}

function Shown({ planned }: { planned: Planned }) {
  const { plan, explanation } = planned;
  const unplaced = Object.keys(plan.FailedTGAllocs ?? {});
  return (
    <div class="plan" role="region" aria-label="Plan">
      <Box title="Planned changes">
        <dl class="effects">
          {effects(plan).map(([group, text]) => (
            <div key={group}>
              <dt>{group}</dt>
              <dd>{text}</dd>
            </div>
          ))}
        </dl>
        {plan.NextPeriodicLaunch && <p>The next launch would be at {new Date(plan.NextPeriodicLaunch).toLocaleString()}.</p>}
        {[plan.WillFail, plan.Warnings].filter(Boolean).map((text) => (
          <p class="notice" key={text}>
            <Mark tone="warning" />
            <span class="lines">{text}</span>
          </p>
        ))}
        {unplaced.length > 0 && (
          <p class="notice">
            <Mark tone="warning" />
            <span>Some allocations in {unplaced.join(", ")} cannot be placed now, and would wait for capacity.</span>
          </p>
        )}
      </Box>
      {explanation && <Explained explanation={explanation} />}
      {plan.Diff && (
        <Box title="Job diff">
          {plan.Diff.Type === "Added" ? (
            <p>This is a new job.</p>
          ) : (
            <Diff diff={plan.Diff} same="No changes" />
          )}
        </Box>
      )}
    </div>
  );
}
