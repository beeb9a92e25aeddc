/** Current problems, with their silences and notification channels. */
import { useSignal } from "@preact/signals";
import { CircleCheck } from "lucide-preact";
import { path, put, remove, withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { WithCode } from "../../components/code.tsx";
import { Action } from "../../components/dialog.tsx";
import { Field } from "../../components/field.tsx";
import { Time } from "../../components/figures.tsx";
import { Box, Head } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { session } from "../../session.ts";
import { type Alert, alertState, byIncident, LOST_HOST } from "./alert.ts";
import { Channels, scopeName } from "./channels.tsx";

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
      <NewSilence alert={alert} done={silenced} />
      <span class="full wrap">{alert.ClearTime ? `Was: ${alert.Cause}` : alert.Cause}</span>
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

function NewSilence({ alert, done }: { alert?: Alert; done: () => void }) {
  const subject = useSignal(alert?.Subject ?? "");
  const hours = useSignal("2");
  const comment = useSignal("");
  const run = async () => {
    const namespace = alert ? alert.Namespace || "*" : /^(host\/|servers|snapshots)/.test(subject.value) ? "*" : session.namespace.value;
    const body = { Subject: subject.value.trim(), Kind: alert?.Kind ?? "", Duration: Math.round(Number(hours.value) * 3600e9), Comment: comment.value };
    await put(withQuery("/v1/alerts/silences", { namespace }), body);
    done();
    return `Silenced ${body.Subject}`;
  };
  return (
    <Action label={alert ? "Silence" : "New silence"} name={alert && `Silence ${alert.Subject}`} ask="Pause notifications" confirm="Silence" run={run}>
      <div class="form">
        <Field label="Subject" value={subject} hint="Such as job/web or host/db1. A final * matches any text." required />
        <Field label="Hours" value={hours} type="number" required />
        <Field label="Comment" value={comment} />
      </div>
    </Action>
  );
}
