/** One run of a batch job: its state, what it was given, and its result. */
import { get, path, put, withQuery } from "../../api/client.ts";
import { BLOCKING, useLive } from "../../api/live.ts";
import { elapsed, type Run, stateLabel } from "../../api/runs.ts";
import { Action, DeleteAction } from "../../components/dialog.tsx";
import { Time } from "../../components/figures.tsx";
import { Box, Facts, Head } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { bytes, sentence, shortId } from "../../format.ts";
import { BASE, go, jobLink, type PageProps, runLink } from "../../router.ts";
import { Result } from "./result.tsx";

export default function RunPage({ params }: PageProps) {
  const id = params.id ?? "";
  const live = useLive<Run>(path`/v1/run/${id}`, [BLOCKING]);
  const run = live.data;
  return (
    <>
      <Head title={`Run ${shortId(id)}`} above={run ? [jobLink(run.JobID, run.Namespace), run.JobID] : [`${BASE}/jobs`, "Jobs"]} actions={run && <Actions run={run} />}>
        {run && (
          <>
            <Status status={stateLabel(run.State)} />
            <span>
              submitted <Time ns={run.SubmitTime} />
            </span>
          </>
        )}
      </Head>
      <Loaded live={live}>
        {(loaded) => (
          <>
            <Summary run={loaded} />
            {loaded.Finished && <Result run={loaded} />}
          </>
        )}
      </Loaded>
    </>
  );
}

function Summary({ run }: { run: Run }) {
  const meta = Object.entries(run.Meta).map(([name, value]) => `${name}=${value}`);
  const logsJob = run.RunJobID || `${run.JobID}/workers`;
  // The run's record outlives its job.
  const job = useLive(withQuery(path`/v1/job/${logsJob}`, { namespace: run.Namespace }), []);
  const logs = job.error?.status === 404 ? "Its job was garbage collected. The result below has its saved output." : <a href={`${jobLink(logsJob, run.Namespace)}/logs`}>{logsJob}</a>;
  return (
    <Box title="Summary">
      <Facts
        facts={[
          ["Reason", sentence(run.Reason)],
          ["Queue position", run.QueuePosition || ""],
          ["Exit code", run.ExitCode],
          ["Duration", elapsed(run)],
          ["Metadata", meta.join(", ")],
          ["Inputs", run.Inputs.map((file) => `${file.Name} (${bytes(file.Size)})`).join(", ")],
          ["Retry of", run.RetryOf && <a href={runLink(run.RetryOf)}>{shortId(run.RetryOf)}</a>],
          ["Logs", logs],
          ["ID", run.ID],
          ["Hidden from your token", run.Withheld.join(", ")],
        ]}
      />
    </Box>
  );
}

function Actions({ run }: { run: Run }) {
  const url = path`/v1/run/${run.ID}`;
  const scope = { namespace: run.Namespace, subject: run.JobID };
  const cancel = async () => {
    const current = await get<Run>(url);
    if (current.Finished) throw new Error(`This run has already finished. Its state is "${stateLabel(current.State)}".`);
    await put(`${url}/cancel`);
    return "Canceling the run";
  };
  const retry = async () => go(runLink((await put<Run>(`${url}/retry`)).ID));
  if (!run.Finished) {
    return (
      <Action {...scope} needs="deregister-job" label="Cancel run" confirm="Stop the run" danger ask="Cancel this run?" run={cancel}>
        <p>Its tasks will be stopped.</p>
      </Action>
    );
  }
  return (
    <>
      {run.State !== "succeeded" && run.JobID !== run.RunJobID && <Action {...scope} needs="dispatch-job" label="Retry" primary run={retry} />}
      <DeleteAction {...scope} needs="purge-job" what={`run ${shortId(run.ID)}`} url={url} done={() => go(jobLink(run.JobID, run.Namespace))}>
        This permanently deletes its result and its files.
      </DeleteAction>
    </>
  );
}
