/** Whether an application works: its health, alerts, URLs, and request and error rates. */
import { withQuery } from "../../api/client.ts";
import { usePolled } from "../../api/every.ts";
import { type Live, useLive } from "../../api/live.ts";
import type { ApplicationHealth } from "../../application-health.ts";
import { Urls } from "../../components/links.tsx";
import { MissingNodes } from "../../components/missing-nodes.tsx";
import { Box, Facts } from "../../components/page.tsx";
import { Mark, Status } from "../../components/status.tsx";
import { WithCode } from "../../components/with-code.tsx";
import { percent, sentence } from "../../format.ts";
import { applicationLink, BASE, databaseLink, jobLink } from "../../router.ts";
import { toneOf } from "../../status.ts";
import { type Alert, alertState } from "../alerts/alert.ts";
import { serviceName } from "./services.tsx";
import type { Suspects } from "./suspects.ts";
import { useTraffic } from "./traffic-box.tsx";
import { alertsAbout, rate, ratesOf, type Traffic } from "./traffic.ts";

interface Route {
  Service: string;
  Jobs: string[] | null;
  Prefixes: string[] | null;
  Status: string;
}

interface Props {
  stack: string;
  namespace: string;
  jobIds: string[];
  /** Undefined while loading. */
  health: ApplicationHealth | undefined;
  /** Why the health is unknown, or "". */
  error: string;
  urls: string[];
  suspects: Suspects[];
}

export function StatusBox({ stack, namespace, jobIds, health, error, urls, suspects }: Props) {
  const live = usePolled<Route[] | null>(withQuery("/v1/ingress/routes", { namespace }));
  const routes = (live.data ?? []).filter((route) => route.Jobs?.some((id) => jobIds.includes(id)));
  const traffic = useTraffic(namespace, jobIds, "1m");
  const allAlerts = useLive<Alert[]>(withQuery("/v1/alerts", { namespace }), ["Alert"]);
  const alerts = alertsAbout(allAlerts.data ?? [], namespace, [
    ...jobIds.map((id) => `job/${id}`),
    ...routes.map((route) => `service/${route.Service}`),
    ...routes.flatMap((route) => route.Prefixes ?? []).map((prefix) => `certificate/${prefix.split("/")[0]}`),
  ]);
  // Job health follows the alert, which waits for a minute.
  const onlyRequestsFail = health?.state === "healthy" && traffic.data && ratesOf(traffic.data).isFailing;
  // Show each problem once: failing requests as their alert, and an unhealthy job as its current reason.
  const problems = health?.problems
    .filter(({ name }) => !suspects.some(({ entry }) => entry.ID === name))
    .filter(({ reason }) => !reason || !alerts.some((alert) => alert.Kind === "ingress-errors" && alert.Cause.startsWith(reason)));
  const onlyEntriesFail = suspects.length > 0 && health?.problems.length === suspects.length;
  const summary = onlyRequestsFail || onlyEntriesFail ? "Its services are running, but requests failed in the last minute." : health?.counts;
  return (
    <Box title="Status" tools={health && <Status status={error ? "unknown" : onlyRequestsFail ? "degraded" : health.state} />}>
      <div class="stacked">
        {error ? <p class="bad">Could not check its health: {error}</p> : <p>{summary}</p>}
        {allAlerts.error && <p class="bad">Could not check its alerts: {sentence(allAlerts.error.message)}</p>}
        {alerts.filter((alert) => alert.Kind !== "job-unhealthy").map((alert) => <AlertNotice key={alert.ID} alert={alert} />)}
        {suspects.map(({ entry, behind, changed }) => (
          <p key={entry.ID} class="wrap">
            The requests enter at {serviceName(stack, entry.ID)}, but the cause may be in {behind.map(({ ID }) => serviceName(stack, ID)).join(" or ")}.{" "}
            {changed && <a href={`${applicationLink(stack, namespace)}/logs?service=${encodeURIComponent(changed.ID)}`}>Read the logs of {serviceName(stack, changed.ID)}, which changed last.</a>}
          </p>
        ))}
        {problems?.map(({ name, isDatabase, state, reason }) => (
          <p key={name} class="notice">
            <Mark tone={state === "stopped" ? "warning" : toneOf(state)} />
            <span>
              {isDatabase && "Database "}
              <a href={(isDatabase ? databaseLink : jobLink)(name, namespace)}>{name}</a> {state === "failed" ? "has" : "is"} {state}
              {reason && <WithCode text={`: ${reason}`} />}
            </span>
          </p>
        ))}
        {routes.filter((route) => route.Status !== "ready").map((route) => (
          <p key={`${route.Service} ${route.Prefixes}`} class="notice">
            <Mark tone="bad" />
            <span>The route {route.Prefixes?.join(", ")} is not serving: {route.Status}</span>
          </p>
        ))}
        {urls.length > 0 && <Urls urls={urls} />}
        {live.error ? (
          <p class="bad">Could not check its routes and traffic: {sentence(live.error.message)}</p>
        ) : routes.length ? (
          <CurrentRates live={traffic} />
        ) : (
          live.data !== undefined && <p class="hint">Request and error rates are measured at the ingress, and this application has no route.</p>
        )}
      </div>
    </Box>
  );
}

function AlertNotice({ alert }: { alert: Alert }) {
  const { word, tone } = alertState(alert);
  return (
    <p class="notice">
      <Mark tone={tone} />
      <span class="wrap">
        <a href={`${BASE}/alerts`}>Alert ({word})</a>: {!alert.Subject.startsWith("service/") && `${alert.Subject}: `}<WithCode text={alert.Cause} />
      </span>
    </p>
  );
}

function CurrentRates({ live }: { live: Live<Traffic> }) {
  if (live.error) return <p class="bad">Could not check its traffic: {live.error.message}</p>;
  if (!live.data) return <p class="quiet loading">Loading…</p>;
  const { requestsPerS, errorRatio, tone, brokenRatio, brokenTone } = ratesOf(live.data);
  return (
    <>
      {requestsPerS ? (
        <Facts
          facts={[
            ["Requests, last minute", <b>{rate(requestsPerS)}</b>],
            ["Server errors (5xx)", <Status status={percent(errorRatio)} tone={tone} />],
            ["Broken pages (4xx)", <Status status={percent(brokenRatio)} tone={brokenTone} />],
          ]}
        />
      ) : (
        <p class="quiet">No requests were recorded in the last minute.</p>
      )}
      <MissingNodes nodes={live.data.Unreachable} />
    </>
  );
}
