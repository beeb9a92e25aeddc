/** Current problems, with their silences and notification channels. */
import { CircleCheck } from "lucide-preact";
import { type ApiError, get, path, put, remove, withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { operation } from "../../api/operations.ts";
import { WithCode } from "../../components/with-code.tsx";
import { Action } from "../../components/dialog.tsx";
import { Field, NamespaceChoice } from "../../components/field.tsx";
import { Time } from "../../components/figures.tsx";
import { type Attempt, needsConsent } from "../../components/form.tsx";
import { Box, Head } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { scopeName } from "../../permissions.ts";
import { EVERY, session } from "../../session.ts";
import { type Alert, alertState, byIncident, LOST_HOST } from "./alert.ts";
import { Channels, initialScope } from "./channels.tsx";

interface Silence {
  ID: string;
  Namespace: string;
  Subject: string;
  Kind: string;
  Comment: string;
  EndTime: number;
}

export default function Alerts() {
  const namespace = session.namespace.value;
  const alerts = useLive<Alert[]>(withQuery("/v1/alerts", { namespace }), ["Alert"]);
  const silences = useLive<Silence[]>(withQuery("/v1/alerts/silences", { namespace }), ["Alert"]);
  return (
    <>
      <Head title="Alerts" />
      <Box title="Current problems">
        <Loaded live={alerts}>{(rows) => <Problems alerts={rows} silenced={silences.reload} />}</Loaded>
      </Box>
      <Channels />
      <Box title="Silences" tools={<NewSilence done={silences.reload} />}>
        <Loaded live={silences}>{(rows) => <Silences silences={rows} done={silences.reload} />}</Loaded>
      </Box>
    </>
  );
}

function Problems({ alerts, silenced }: { alerts: Alert[]; silenced: () => void }) {
  if (!alerts.length) {
    return (
      <p class="all-clear">
        <CircleCheck />
        No alerts.
      </p>
    );
  }
  return (
    <ul class="rows">
      {byIncident(alerts).map(([first, ...related]) => (
        <li key={first.ID}>
          <AlertDetails alert={first} silenced={silenced} />
          {related.length > 0 && (
            <ul class="rows full consequences" aria-label="Related alerts">
              {related.map((alert) => (
                <li key={alert.ID}>
                  <AlertDetails alert={alert} silenced={silenced} isBrief={LOST_HOST.includes(alert.Kind) && alert.Subject === first.Subject} />
                </li>
              ))}
            </ul>
          )}
        </li>
      ))}
    </ul>
  );
}

function AlertDetails({ alert, silenced, isBrief }: { alert: Alert; silenced: () => void; isBrief?: boolean }) {
  return (
    <>
      <Status status={alertState(alert).word} tone={alertState(alert).tone} />
      <span class="strong wrap">{alert.Subject}</span>
      <span class="grow quiet">{alert.Namespace}</span>
      <Time ns={alert.StartTime} />
      {!alert.SilencedUntil && <NewSilence alert={alert} done={silenced} />}
      <span class="full wrap"><WithCode text={alert.ClearTime ? `Was: ${alert.Cause}` : alert.Cause} /></span>
      {!isBrief && !alert.ClearTime && <span class="full hint wrap"><WithCode text={alert.NextStep} /></span>}
    </>
  );
}

function Silences({ silences, done }: { silences: Silence[]; done: () => void }) {
  if (!silences.length) return <p class="quiet">Nothing is silenced.</p>;
  return (
    <ul class="rows">
      {silences.map((silence) => (
        <li key={silence.ID}>
          <span class="strong wrap">{silence.Subject}</span>
          <span class="grow quiet">
            {silence.Kind || "All alerts"} in {scopeName(silence.Namespace)}, until {new Date(silence.EndTime / 1e6).toLocaleString()}
          </span>
          <Action
            label="End"
            needs="submit-job"
            namespace={silence.Namespace}
            name={`End the silence of ${silence.Subject}`}
            ask={`End the silence of ${silence.Subject}?`}
            run={async () => {
              await remove(withQuery(path`/v1/alerts/silence/${silence.ID}`, { namespace: silence.Namespace }));
              done();
              return "Ended the silence";
            }}
          />
          {silence.Comment && <span class="full hint wrap">{silence.Comment}</span>}
        </li>
      ))}
    </ul>
  );
}

const CLUSTER_SUBJECT = /^(host\/|servers|snapshots)/;

function NewSilence({ alert, done }: { alert?: Alert; done: () => void }) {
  const fixedScope = alert && (alert.Namespace || EVERY);
  const initial = { subject: alert?.Subject ?? "", namespace: fixedScope ?? initialScope(), hours: "2", comment: "" };
  const run = async ({ subject: typed, namespace, hours, comment }: typeof initial, _loaded: undefined, { consent }: Attempt) => {
    const subject = typed.trim();
    if (namespace !== EVERY && CLUSTER_SUBJECT.test(subject)) throw new Error(`${subject} is not in a namespace. Choose the whole cluster, which needs a management token.`);
    if (!alert) {
      const { Warning: warning } = await get<{ Warning: string | null }>(operation("silence-warning", subject, namespace));
      if (warning && warning !== consent) throw needsConsent(warning);
    }
    const body = { Subject: subject, Kind: alert?.Kind ?? "", Duration: Math.round(Number(hours) * 3600e9), Comment: comment };
    await put(withQuery("/v1/alerts/silences", { namespace, cas: 0 }), body).catch((cause: ApiError) => {
      throw cause.isConflict ? new Error(`Not saved, because a silence of ${subject} already exists. End that one first.`) : cause;
    });
    return `Silenced ${subject}`;
  };
  return (
    <Action form="silence-new" label={alert ? "Silence" : "New silence"} name={alert && `Silence ${alert.Subject}`} needs="submit-job" namespace={fixedScope} ask="Pause notifications" confirm="Silence" initial={initial} run={run} done={done}>
      {({ subject, namespace, hours, comment }) => (
        <>
          <Field label="Subject" value={subject} hint="Such as job/web or host/db1. A final * matches any text." required />
          {!alert && <NamespaceChoice value={namespace} needs="submit-job" canBeCluster />}
          <Field label="Hours" value={hours} type="number" step="any" required />
          <Field label="Comment" value={comment} />
        </>
      )}
    </Action>
  );
}
