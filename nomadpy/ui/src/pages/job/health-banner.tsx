/** A job's health, its cause, the failing task's last error output, and a way to roll back. */
import { useSignal } from "@preact/signals";
import { CircleCheck, CircleStop, CircleX, LoaderCircle, type LucideIcon, TriangleAlert } from "lucide-preact";
import { useEffect } from "preact/hooks";
import { fetchRaw, path, put, withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { operation } from "../../api/operations.ts";
import { topicOf } from "../../api/topics.ts";
import type { Deployment, Job, JobHealth } from "../../api/types.ts";
import { Action } from "../../components/dialog.tsx";
import { Time } from "../../components/figures.tsx";
import { PlannedAction } from "../../components/planned-action.tsx";
import { WithCode } from "../../components/with-code.tsx";
import { waitsForPromotion } from "../../deployment-state.ts";
import { STACK_KEY } from "../../filter.ts";
import { sentence, shortId } from "../../format.ts";
import { headlineOf, isUnhealthy } from "../../health.ts";
import { withoutEscapes } from "../../log-lines.ts";
import { allocationLink, jobLink } from "../../router.ts";
import { type Tone, toneOf } from "../../status.ts";
import { isWorkerPool } from "./props.ts";

const TAIL_BYTES = 4096;
const TAIL_LINES = 8;
const ICONS: Record<Tone, LucideIcon> = {
  good: CircleCheck,
  progress: LoaderCircle,
  warning: TriangleAlert,
  bad: CircleX,
  ended: CircleStop,
  neutral: CircleStop,
  unknown: CircleStop,
};

export function HealthBanner({ job, health, deployment }: { job: Job; health: JobHealth; deployment: Deployment | undefined }) {
  const tone = toneOf(health.State);
  const Icon = ICONS[tone];
  const base = jobLink(job.ID, job.Namespace);
  const unhealthy = isUnhealthy(health.State);
  const hasWaitingCanary = deployment?.Status === "running" && Object.values(deployment.TaskGroups ?? {}).some(waitsForPromotion);
  return (
    <section class="banner" data-tone={tone} aria-label="Health">
      <header>
        <Icon />
        <div>
          <h2>{headlineOf(health)}</h2>
          <p>
            <WithCode text={sentence(health.Reason)} />
            {/* Until a change of health is recorded, the servers report the submit time instead. */}
            {health.Since > 0 && health.Since !== job.SubmitTime && (
              <span class="hint">
                {health.Reason && " · "}
                changed <Time ns={health.Since} />
              </span>
            )}
          </p>
        </div>
        <div class="buttons">
          {health.State === "blocked" && (
            <a class="button" href={`${base}/placement`}>
              See why
            </a>
          )}
          {unhealthy && health.AllocID && (
            <a class="button" href={`${base}/logs`}>
              View logs
            </a>
          )}
          {!job.Stop && !isWorkerPool(job) && (unhealthy || deployment?.Status === "failed" || hasWaitingCanary) && <RollBack job={job} />}
        </div>
      </header>
      {unhealthy && health.AllocID && health.Task && <ErrorOutput key={health.AllocID + health.Task} health={health} />}
    </section>
  );
}

interface RollbackPlan {
  CurrentVersion: number;
  CurrentReleaseStable: boolean;
  TargetVersion: number | null;
  Warnings?: string;
}

function RollBack({ job }: { job: Job }) {
  const url = withQuery(path`/v1/job/${job.ID}/rollback`, { namespace: job.Namespace });
  const plan = useLive<RollbackPlan>(url, [topicOf("Job", job.ID)]).data;
  if (!plan || plan.TargetVersion === null) return null;
  const run = async () => {
    // Enforce the version that the user sees, so that a concurrent change is not overwritten.
    await put(url, { EnforcePriorVersion: plan.CurrentVersion });
    return `Rolling back ${job.Name} to version ${plan.TargetVersion}`;
  };
  const label = `Roll back to version ${plan.TargetVersion}`;
  const button = { label, needs: "revert-job", namespace: job.Namespace, primary: !plan.CurrentReleaseStable } as const;
  if (!job.Meta?.[STACK_KEY] && !plan.Warnings && !plan.CurrentReleaseStable) return <Action {...button} run={run} />;
  // The dry run names the volumes that are detached and the uploaded files that are reverted.
  return (
    <PlannedAction {...button} ask={`${label}?`} confirm="Roll back" planUrl={operation("job-rollback", job.ID, job.Namespace)} run={run}>
      {plan.CurrentReleaseStable && <p>The current release was healthy when it was deployed, so the cause may also be a count, a variable or a dependency.</p>}
    </PlannedAction>
  );
}

function ErrorOutput({ health }: { health: JobHealth }) {
  const text = useSignal("");
  const failure = useSignal("");
  useEffect(() => {
    const control = new AbortController();
    const tail = async (type: string) => {
      const query = { task: health.Task, type, origin: "end", offset: TAIL_BYTES, plain: true };
      const response = await fetchRaw(withQuery(path`/v1/client/fs/logs/${health.AllocID}`, query), { signal: control.signal });
      return withoutEscapes(await response.text()).trimEnd().split("\n").slice(-TAIL_LINES).join("\n");
    };
    tail("stderr")
      .then((output) => output || tail("stdout"))
      .then(
        (output) => ([text.value, failure.value] = [output, ""]),
        (cause: Error) => control.signal.aborted || (failure.value = cause.message),
      );
    return () => control.abort();
  }, [health]);
  const source = (
    <>
      task {health.Task} in allocation <a href={allocationLink(health.AllocID)}>{shortId(health.AllocID)}</a>
    </>
  );
  if (text.value) {
    return (
      <div>
        <p class="hint">Last error output of {source}:</p>
        <pre class="block" tabIndex={0} role="region" aria-label="Last error output">
          {text.value}
        </pre>
      </div>
    );
  }
  if (failure.value.startsWith("Unknown allocation")) {
    return <p class="hint">Allocation {shortId(health.AllocID)} was garbage collected. Its node may still have the output; select View logs.</p>;
  }
  return (
    <p class="hint">
      See {source}. {failure.value && `Its error output is unavailable: ${failure.value}`}
    </p>
  );
}
