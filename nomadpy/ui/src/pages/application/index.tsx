/** An application's status, last change and data, then its services and releases, with rollback. Tabs have its logs, shell and settings. */
import { useEffect } from "preact/hooks";
import { put, withQuery } from "../../api/client.ts";
import { useDatabases } from "../../api/databases.ts";
import { usePolled } from "../../api/every.ts";
import { useLive } from "../../api/live.ts";
import { OPERATION_MS, operation, type Printed } from "../../api/operations.ts";
import type { JobStub } from "../../api/types.ts";
import { applicationHealth, databasesOf } from "../../application-health.ts";
import { announce } from "../../components/announce.tsx";
import { Time } from "../../components/figures.tsx";
import { Warning } from "../../components/form.tsx";
import { HEALTH, UNKNOWN_HEALTH, useMarkedJobs } from "../../components/job-columns.tsx";
import { Urls } from "../../components/links.tsx";
import { Box, Head, Tabs } from "../../components/page.tsx";
import { PlannedAction } from "../../components/planned-action.tsx";
import { actions, ResourceList } from "../../components/resource-list.tsx";
import { Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { Table } from "../../components/table.tsx";
import { WithCode } from "../../components/with-code.tsx";
import { STACK_KEY } from "../../filter.ts";
import { sentence } from "../../format.ts";
import { stateOf } from "../../health.ts";
import { splitNamespace } from "../../match.ts";
import { allows } from "../../permissions.ts";
import { applicationLink, BASE, jobLink, type PageProps } from "../../router.ts";
import { namespaceOr } from "../../session.ts";
import { toneOf } from "../../status.ts";
import type { Graph } from "../dependencies/layers.ts";
import { changedSince } from "./changes.ts";
import { DataBox } from "./data.tsx";
import { Requests } from "./requests.tsx";
import { ServiceActions, serviceName, ServiceTab } from "./services.tsx";
import { Settings } from "./settings.tsx";
import { StatusBox } from "./status.tsx";
import { failsRequests, type Suspects, suspectsOf } from "./suspects.ts";
import { TrafficBox } from "./traffic-box.tsx";

interface Release {
  Release: number;
  Status: string;
  SubmitTime: number;
  Description: string;
  Author: string;
  Commit: string;
  Subject: string;
  /** Why it failed, and what was reverted. */
  Details: string[];
  /** `Change` is empty if the previous release had the same image. */
  Images?: { Service: string; Change: string }[];
}

function ReleaseChanges({ release }: { release: Release }) {
  return (
    <>
      <Status status={release.Status} /> <span class="wrap">{sentence(release.Description)}</span>
      {release.Details.length > 0 && <div class="wrap"><WithCode text={release.Details.join(" ")} /></div>}
      {release.Commit && <div class="hint wrap"><code>{release.Commit}</code> {release.Subject}</div>}
      {release.Author && <div class="hint wrap">By {release.Author}</div>}
      <ImageChanges release={release} />
    </>
  );
}

/** Neither the service at which failing requests enter nor one behind it is known to be the cause, or to work. */
function ServiceHealth({ stack, job, suspects }: { stack: string; job: JobStub; suspects: Suspects[] }) {
  const own = suspects.find(({ entry }) => entry.ID === job.ID);
  const front = suspects.find(({ behind }) => behind.some(({ ID }) => ID === job.ID));
  if (own) {
    return (
      <>
        <Status status="running" tone="unknown" />
        <div class="hint wrap">Failing requests enter here. The cause may be in {own.behind.map(({ ID }) => serviceName(stack, ID)).join(" or ")}.</div>
      </>
    );
  }
  if (!front) return <>{HEALTH.cell(job)}</>;
  const hasChanged = front.changed?.ID === job.ID;
  return (
    <>
      <Status status={hasChanged ? "suspect" : "running"} tone={hasChanged ? "warning" : "unknown"} />
      <div class="hint wrap">
        Requests through {serviceName(stack, front.entry.ID)} fail, and {hasChanged ? "this service changed last" : "they may reach this service"}.
      </div>
    </>
  );
}

function ImageChanges({ release }: { release: Release }) {
  return (
    <>
      {release.Images?.filter((image) => image.Change).map((image) => (
        <div key={image.Service} class="wrap quiet">
          {image.Service}: {image.Change.replace(" -> ", " → ")}
        </div>
      ))}
    </>
  );
}

interface Stack {
  Services: { Job: string; Release: string; URLs: string[]; NextRun: number }[];
  /** Null if the token cannot read the stack's record. */
  Releases: Release[] | null;
  /** The releases that match what is deployed, oldest first. */
  Current: number[];
  RollbackTarget: number | null;
}

/** A job's own submit time also reveals what no release records, such as scaling or `job run`. */
function LastChange({ release, jobs }: { release: Release | undefined; jobs: JobStub[] }) {
  const later = changedSince(jobs, release?.SubmitTime ?? 0);
  return (
    <Box title="Last change" tools={release && <Status status={release.Status} />}>
      <div class="stacked">
        {release && (
          <>
            <p>
              <b>Release {release.Release}</b>, <Time ns={release.SubmitTime} />
            </p>
            <p class="wrap">{sentence(release.Description)}</p>
            <ImageChanges release={release} />
          </>
        )}
        {later.map((job) => (
          <p key={job.ID} class="wrap">
            <a href={`${jobLink(job.ID, job.Namespace)}/versions`}>{serviceName(job.Meta?.[STACK_KEY] ?? "", job.ID)}</a> was last {job.Stop ? "stopped" : "updated"} <Time ns={job.SubmitTime} />.
          </p>
        ))}
      </div>
    </Box>
  );
}

const PARTS = { "": "Overview", "/requests": "Requests", "/logs": "Logs", "/shell": "Shell", "/settings": "Settings" };

export default function Application({ params }: PageProps) {
  const { name, namespace: given } = splitNamespace(params["name"] ?? "");
  const namespace = namespaceOr(given);
  const all = useMarkedJobs(STACK_KEY, namespace);
  const jobs = all.data?.filter((job) => job.Meta?.[STACK_KEY] === name);
  const live = usePolled<Stack>(operation("stack", name, namespace), 15_000);
  useEffect(live.reload, [jobs?.map((job) => `${job.SubmitTime} ${stateOf(job)}`).join()]);
  const databases = useDatabases(namespace);
  const health = jobs && (databases.data || databases.error) ? applicationHealth(jobs, databases.data) : undefined;
  const graph = useLive<Graph>(jobs?.some(failsRequests) ? withQuery("/v1/jobs/graph", { namespace }) : null, []);
  const suspects = suspectsOf(jobs ?? [], graph.data?.Edges ?? []);
  const target = live.data?.RollbackTarget;
  const serviceOf = (job: JobStub) => live.data?.Services.find((service) => service.Job === job.ID);
  const rollBack = (release: number, primary = false) => {
    const run = async (plan: Printed) => {
      const confirmed = operation("stack-rollback", name, namespace, { release, consent: plan.Consent, revision: plan.Revision ?? "none" });
      const { Warnings: warnings } = await put<Printed>(confirmed, undefined, { waitMs: OPERATION_MS });
      live.reload();
      if (warnings && warnings !== plan.Warnings) announce(warnings, "note");
      return `Rolling back ${name} to release ${release}`;
    };
    const { Status: status, Details: details } = live.data?.Releases?.find((row) => row.Release === release) ?? {};
    return (
      <PlannedAction
        primary={primary}
        label={primary ? `Roll back to release ${release}` : "Roll back"}
        name={primary ? undefined : `Roll back ${name} to release ${release}`}
        needs="revert-job"
        namespace={namespace}
        ask={`Roll back ${name} to release ${release}?`}
        confirm="Roll back"
        planUrl={operation("stack-rollback", name, namespace, { release })}
        run={run}
      >
        {toneOf(status ?? "") === "bad" && <Warning text={`Release ${release} failed, and will probably fail again. ${details?.join(" ")}`} />}
        <p>This also reverts the files and secrets that were uploaded with the release. Counts and the data in volumes do not change.</p>
      </PlannedAction>
    );
  };
  const [base, part] = [applicationLink(name, namespace), params["part"] ?? ""];
  const isBroken = live.data?.Releases?.[0]?.Status === "failed" || health?.problems.some(({ state }) => state.startsWith("fail"));
  const parts = Object.entries(PARTS).filter(([suffix]) => suffix !== "/shell" || allows("alloc-exec", namespace));
  const head = (
    <>
      <Head title={name} above={[`${BASE}/applications`, "Applications"]} actions={isBroken && target && !live.data?.Current.includes(target) && rollBack(target, true)}>
        <span>namespace {namespace}</span>
      </Head>
      <Tabs tabs={parts.map(([suffix, label]) => [base + suffix, label])} current={part ? `${base}/${part}` : base} />
    </>
  );
  if (part === "settings") return <>{head}<Loaded live={live}>{() => <Settings name={name} namespace={namespace} />}</Loaded></>;
  if (part === "requests" && jobs?.length) return <>{head}<Requests namespace={namespace} jobIds={jobs.map((job) => job.ID)} /></>;
  if (`/${part}` in PARTS) return <>{head}<Loaded live={all}>{() => <ServiceTab stack={name} jobs={jobs ?? []} part={part} />}</Loaded></>;
  return (
    <>
      {head}
      {/* The status comes from events, so it does not wait for the agent's worker. */}
      {jobs && jobs.length > 0 && (
        <>
          <div class="columns wide">
            <StatusBox
              namespace={namespace}
              jobIds={jobs.map((job) => job.ID)}
              health={health}
              stack={name}
              suspects={suspects}
              error={all.error?.message ?? databases.error}
              urls={live.data?.Services.flatMap((service) => service.URLs) ?? []}
            />
            <LastChange release={live.data?.Releases?.[0]} jobs={jobs} />
          </div>
          <DataBox name={name} namespace={namespace} databases={databasesOf(jobs, databases.data ?? [])} />
          <TrafficBox name={name} namespace={namespace} jobIds={jobs.map((job) => job.ID)} />
        </>
      )}
      <Loaded live={live}>
        {(stack) => (
          <>
            <Box title="Services">
              <ResourceList<JobStub>
                what="service"
                live={{ ...all, data: jobs }}
                rowKey={(job) => job.ID}
                columns={[
                  {
                    title: "Service",
                    cell: (job) => (
                      <>
                        <a class="strong wrap" href={jobLink(job.ID, namespace)}>{serviceName(name, job.ID)}</a>
                        {job.Periodic && job.Health?.LastRun && <div class="hint">Last run {job.Health.LastRun.State} <Time ns={job.Health.LastRun.FinishTime} /></div>}
                        {Boolean(serviceOf(job)?.NextRun) && <div class="hint">Next run <Time ns={serviceOf(job)!.NextRun} /></div>}
                        <Urls urls={serviceOf(job)?.URLs ?? []} />
                      </>
                    ),
                  },
                  all.error ? UNKNOWN_HEALTH : { ...HEALTH, cell: (job) => <ServiceHealth stack={name} job={job} suspects={suspects} /> },
                  { title: "Release", cell: (job) => serviceOf(job)?.Release, minor: true, right: true },
                  actions((job) => <ServiceActions stack={name} job={job} />),
                ]}
              />
            </Box>
            <Box title="Releases">
              <Table<Release>
                what="release"
                rows={stack.Releases ?? []}
                rowKey={(release) => String(release.Release)}
                columns={[
                  { title: "Release", cell: (release) => <b>{release.Release}</b> },
                  { title: "Changes", cell: (release) => <ReleaseChanges release={release} /> },
                  { title: "Submitted", cell: (release) => <Time ns={release.SubmitTime} />, minor: true },
                  actions(({ Release: number }) => (number === stack.Current.at(-1) ? <span class="tag">current</span> : !stack.Current.includes(number) && rollBack(number))),
                ]}
                empty={
                  <p class="quiet">
                    {stack.Releases ? "No releases are recorded. The next deployment starts the history." : `To see releases, your token must be able to read the variable nomad/jobs/~stack-${name}.`}
                  </p>
                }
              />
            </Box>
          </>
        )}
      </Loaded>
    </>
  );
}
