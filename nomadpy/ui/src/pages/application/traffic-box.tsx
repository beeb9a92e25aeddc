/** Charts of an application's requests and of each service's CPU and memory, with its worst paths. */
import { withQuery } from "../../api/client.ts";
import { usePolled } from "../../api/every.ts";
import { useUsage } from "../../api/usage.ts";
import { Chart, type Marker } from "../../components/chart.tsx";
import { MissingNodes } from "../../components/missing-nodes.tsx";
import { Box, Facts, Segments } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { Mark } from "../../components/status.tsx";
import { Table } from "../../components/table.tsx";
import { bytes, megahertz, percent } from "../../format.ts";
import { applicationLink, currentQuery, setQuery } from "../../router.ts";
import { serviceName } from "./services.tsx";
import { brokenRatioOf, errorRatioOf, failingPaths, failingStatus, latency, type PathFigures, rate, ratesOf, releaseMarkers, slowestPaths, stuckCount, stuckPaths, type StuckRequests, type Traffic } from "./traffic.ts";

const PERIODS = ["15m", "1h", "24h"].map((period) => [period, period] as const);
const period = () => currentQuery.value.get("since") ?? "15m";

export const forJobs = (path: string, namespace: string, jobIds: readonly string[]) => jobIds.reduce((url, job) => withQuery(url, { job }), withQuery(path, { namespace }));

export const useTraffic = (namespace: string, jobIds: readonly string[], since: string, everyMs?: number) =>
  usePolled<Traffic>(withQuery(forJobs("/v1/ingress/traffic", namespace, jobIds), { since }), everyMs);

interface Props {
  name: string;
  namespace: string;
  jobIds: string[];
}

export function TrafficBox(props: Props) {
  const live = useTraffic(props.namespace, props.jobIds, period(), 15_000);
  const hasRoutes = live.data?.Services.length !== 0;
  const requestsLink = `${applicationLink(props.name, props.namespace)}/requests`;
  return (
    <Box title={hasRoutes ? "Traffic and usage" : "Usage"} tools={<Segments label="Period" options={PERIODS} value={period()} choose={(since) => setQuery({ since })} />}>
      <div class="stacked">
        {hasRoutes && <Loaded live={live}>{(traffic) => <RequestFigures traffic={traffic} requestsLink={requestsLink} />}</Loaded>}
        <ServiceUsage {...props} markers={live.data ? releaseMarkers(live.data) : []} />
      </div>
    </Box>
  );
}

function RequestFigures({ traffic, requestsLink }: { traffic: Traffic; requestsLink: string }) {
  const { Total: total, History: history } = traffic;
  const missing = <MissingNodes nodes={traffic.Unreachable} />;
  if (!total.Requests) return <>{missing}<Stuck traffic={traffic} /><p class="quiet">The ingress logged no requests in this period.</p></>;
  const shared = { times: history.map((row) => row.Timestamp), markers: releaseMarkers(traffic) };
  return (
    <>
      {missing}
      <Stuck traffic={traffic} />
      <Facts
        facts={[
          ["Requests", `${total.Requests.toLocaleString("en")} (${rate(ratesOf(traffic).requestsPerS)})`],
          ["Errors", `${total.Errors.toLocaleString("en")} (${percent(errorRatioOf(total))})`],
          ["Broken", `${(total.Broken ?? 0).toLocaleString("en")} (${percent(brokenRatioOf(total))})`],
          ["Median latency", latency(total.P50MS)],
          ["95th percentile", latency(total.P95MS)],
          ["99th percentile", latency(total.P99MS)],
        ]}
      />
      {Boolean(total.Broken) && <p class="hint">Broken requests got a 4xx status from a page that used to work.</p>}
      {traffic.Sampled && <p class="hint">Paths and latencies are estimated from a sample, because traffic was heavy.</p>}
      {traffic.CompleteSince > traffic.Since && <p class="hint">Some requests before {new Date(traffic.CompleteSince * 1000).toLocaleString()} are no longer counted.</p>}
      {traffic.PathsHidden ? (
        <p class="hint">To see paths, your token needs the read-logs capability.</p>
      ) : (
        <div class="columns wide">
          <Paths title="Most failing paths" paths={failingPaths(traffic)} linkOf={(path) => withQuery(requestsLink, { status: failingStatus(path) })} />
          <Paths title="Slowest paths" paths={slowestPaths(traffic)} linkOf={() => requestsLink} />
        </div>
      )}
      <div class="columns">
        <Chart {...shared} title="Request rate" values={history.map((row) => row.Requests / row.Seconds)} show={rate} />
        <Chart {...shared} title="Error rate" values={history.map((row) => 100 * errorRatioOf(row))} show={(value) => percent(value / 100)} />
        {Boolean(total.Broken) && <Chart {...shared} title="Broken rate" values={history.map((row) => 100 * brokenRatioOf(row))} show={(value) => percent(value / 100)} />}
        <Chart {...shared} title="Latency (p95)" values={history.map((row) => row.P95MS)} show={latency} />
      </div>
    </>
  );
}

function Stuck({ traffic }: { traffic: Traffic }) {
  const count = stuckCount(traffic);
  if (!count) return null;
  const paths = stuckPaths(traffic);
  return (
    <div>
      <p class="notice" role="status">
        <Mark tone="warning" />
        {count === 1 ? "1 request has" : `${count.toLocaleString("en")} requests have`} had no response for 10 seconds or more.
      </p>
      {paths.length > 0 && (
        <Table<StuckRequests>
          what="path"
          rows={paths}
          rowKey={(path) => String(paths.indexOf(path))}
          columns={[
            { title: "Stuck requests", cell: (path) => <span class="wrap">{path.Method} {path.Path}</span> },
            { title: "Waiting", cell: (path) => path.Requests.toLocaleString("en"), right: true },
            { title: "Longest", cell: (path) => `${path.LongestSeconds} s`, right: true },
          ]}
        />
      )}
      {traffic.Connections.length > 0 && <p class="hint">Open connections: {traffic.Connections.map((row) => `${row.Count} from ${row.JobID} to ${row.Peer}`).join(", ")}.</p>}
    </div>
  );
}

function Paths({ title, paths, linkOf }: { title: string; paths: PathFigures[]; linkOf: (path: PathFigures) => string }) {
  if (!paths.length) return null;
  const hasSeveralHosts = new Set(paths.map((path) => path.Host)).size > 1;
  const brokenColumn = { title: "Broken", cell: (path: PathFigures) => percent(brokenRatioOf(path)), right: true };
  return (
    <div>
      <Table<PathFigures>
        what="path"
        rows={paths}
        rowKey={(path) => String(paths.indexOf(path))}
        columns={[
          { title, cell: (path) => <a class="wrap" href={withQuery(linkOf(path), { path: path.Path, since: period() })}>{path.Method} {hasSeveralHosts && path.Host}{path.Path}</a> },
          { title: "Requests", cell: (path) => path.Requests.toLocaleString("en"), right: true, minor: true },
          { title: "Errors", cell: (path) => percent(errorRatioOf(path)), right: true },
          ...(paths.some((path) => path.Broken) ? [brokenColumn] : []),
          { title: "p95", cell: (path) => latency(path.P95MS), right: true },
        ]}
      />
    </div>
  );
}

function ServiceUsage({ name, namespace, jobIds, markers }: Props & { markers: Marker[] }) {
  const live = useUsage({ by: "job", namespace, job: jobIds, since: period(), points: 60, metric: ["CPUMHz", "MemoryBytes"] });
  return (
    <details>
      <summary>CPU and memory of each service</summary>
      <Loaded live={live}>
        {(usage) => (
          <>
            <MissingNodes nodes={usage.Unreachable} />
            {!usage.Series.length && <p class="quiet">No usage was recorded in this period. Clients take a sample every 15 seconds.</p>}
            {usage.Series.map(({ JobID = "", Metrics }) => (
              <div class="columns" key={JobID}>
                <Chart title={`${serviceName(name, JobID)}: CPU`} times={usage.Timestamps} values={Metrics["CPUMHz"] ?? []} markers={markers} show={megahertz} />
                <Chart title={`${serviceName(name, JobID)}: memory`} times={usage.Timestamps} values={Metrics["MemoryBytes"] ?? []} markers={markers} show={bytes} />
              </div>
            ))}
          </>
        )}
      </Loaded>
    </details>
  );
}
