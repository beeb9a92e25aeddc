/** Request rate, error rate and latency charts of a service. */
import { useMemo } from "preact/hooks";
import { total, type UsageHistory, useUsage, type Values } from "../../api/usage.ts";
import { Chart } from "../../components/chart.tsx";
import { MissingNodes } from "../../components/missing-nodes.tsx";
import { Box, Segments } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { PERIODS } from "../../components/usage-history.tsx";
import { currentQuery, setQuery } from "../../router.ts";

const METRICS = ["Requests", "IngressRequests", "IngressErrors", "IngressLatencyMS"];
const rounded = (value: number) => Number(value.toPrecision(3)).toLocaleString("en");

export function TrafficCharts({ service, namespace }: { service: string; namespace: string }) {
  const since = currentQuery.value.get("usage") ?? "1h";
  const live = useUsage({ by: "service", service, namespace, since, metric: METRICS });
  return (
    <Box title="Traffic" tools={<Segments label="Period" options={PERIODS} value={since} choose={(usage) => setQuery({ usage })} />}>
      <Loaded live={live}>{(history) => <Charts history={history} />}</Loaded>
    </Box>
  );
}

function Charts({ history }: { history: UsageHistory }) {
  const { rate, errors, latency } = useMemo(() => derive(history), [history]);
  const times = history.Timestamps;
  return (
    <>
      <MissingNodes nodes={history.Unreachable} />
      {history.Series.length ? (
        <Chart title="Requests" times={times} values={rate} show={(value) => `${rounded(value)}/s`} />
      ) : (
        <p class="quiet">No traffic went through ingress or the service proxy in this period.</p>
      )}
      {history.Series.length > 0 && <p class="hint">This includes the requests with which the cluster checks its releases and routes.</p>}
      {errors.some((value) => value !== null) && (
        <div class="columns">
          <Chart title="Ingress error rate" times={times} values={errors} show={(value) => `${rounded(value)}%`} />
          <Chart title="Ingress latency (mean)" times={times} values={latency} show={(value) => `${rounded(value)} ms`} />
        </div>
      )}
    </>
  );
}

function derive(history: UsageHistory): Record<"rate" | "errors" | "latency", Values> {
  const [proxied = [], requests = [], errors = [], latency = []] = METRICS.map((metric) => total(history, metric));
  const perRequest = (values: Values, scale: number) => requests.map((count, at) => (count ? (scale * (values[at] ?? 0)) / count : null));
  // The last interval is still in progress, so its rate would look like a drop.
  const rate = requests.map((count, at) => (at === requests.length - 1 ? null : ((count ?? 0) + (proxied[at] ?? 0)) / history.StepSeconds));
  return { rate, errors: perRequest(errors, 100), latency: perRequest(latency, 1) };
}
