/** Whether an application works: its health, URLs, and request and error rates. */
import { withQuery } from "../../api/client.ts";
import { usePolled } from "../../api/every.ts";
import { useUsage } from "../../api/usage.ts";
import type { ApplicationHealth } from "../../application-health.ts";
import { Sparkline } from "../../components/figures.tsx";
import { Urls } from "../../components/links.tsx";
import { MissingNodes } from "../../components/missing-nodes.tsx";
import { Box, Facts } from "../../components/page.tsx";
import { Mark, Status } from "../../components/status.tsx";
import { percent, sentence } from "../../format.ts";
import { databaseLink, jobLink } from "../../router.ts";
import { toneOf } from "../../status.ts";
import { METRICS, ratesOf, WINDOW_S } from "./traffic.ts";

interface Route {
  Service: string;
  Jobs: string[] | null;
  Prefixes: string[] | null;
  Status: string;
}

interface Props {
  namespace: string;
  jobIds: string[];
  /** Undefined while loading. */
  health: ApplicationHealth | undefined;
  /** Why the health is unknown, or "". */
  error: string;
  urls: string[];
}

export function StatusBox({ namespace, jobIds, health, error, urls }: Props) {
  const live = usePolled<Route[] | null>(withQuery("/v1/ingress/routes", { namespace }));
  const routes = (live.data ?? []).filter((route) => route.Jobs?.some((id) => jobIds.includes(id)));
  return (
    <Box title="Status" tools={health && <Status status={error ? "unknown" : health.state} />}>
      <div class="stacked">
        {error ? <p class="bad">Could not check its health: {error}</p> : <p>{health?.counts}</p>}
        {health?.problems.map(({ name, isDatabase, state, reason }) => (
          <p key={name} class="notice">
            <Mark tone={state === "stopped" ? "warning" : toneOf(state)} />
            <span>
              {isDatabase && "Database "}
              <a href={(isDatabase ? databaseLink : jobLink)(name, namespace)}>{name}</a> {state === "failed" ? "has" : "is"} {state}
              {reason && `: ${reason}`}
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
          <Traffic namespace={namespace} services={routes.map((route) => route.Service)} />
        ) : (
          live.data !== undefined && <p class="hint">Request and error rates are measured at the ingress, and this application has no route.</p>
        )}
      </div>
    </Box>
  );
}

function Traffic({ namespace, services }: { namespace: string; services: string[] }) {
  const usage = useUsage({ by: "service", namespace, since: "30m", points: 60, metric: METRICS });
  if (usage.error) return <p class="bad">Could not check its traffic: {usage.error.message}</p>;
  if (!usage.data) return <p class="quiet loading">Loading…</p>;
  const { requests, requestsPerS, errorRatio, tone, trend } = ratesOf(usage.data, services, Date.now() / 1000);
  const period = `last ${WINDOW_S / 60} minutes`;
  return (
    <>
      {requests ? (
        <Facts
          facts={[
            [`Requests, ${period}`, <span class="trend"><b>{Number(requestsPerS.toPrecision(2)).toLocaleString("en")}/s</b><Sparkline values={trend} /></span>],
            ["Server errors (5xx)", <Status status={percent(errorRatio)} tone={tone} />],
          ]}
        />
      ) : (
        <p class="quiet">No requests were recorded in the {period}.</p>
      )}
      <MissingNodes nodes={usage.data.Unreachable} />
    </>
  );
}
