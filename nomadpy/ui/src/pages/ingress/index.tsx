/** Ingress routes, with their problems and their services' traffic. */
import { Globe } from "lucide-preact";
import { withQuery } from "../../api/client.ts";
import { usePolled } from "../../api/every.ts";
import { total, type UsageHistory, useUsage } from "../../api/usage.ts";
import { Sparkline } from "../../components/figures.tsx";
import { MissingNodes } from "../../components/missing-nodes.tsx";
import { Head } from "../../components/page.tsx";
import { NAMESPACE, ResourceList } from "../../components/resource-list.tsx";
import { Empty } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { percent, plural, sentence } from "../../format.ts";
import { serviceLink } from "../../router.ts";
import { session } from "../../session.ts";

interface Route {
  Namespace: string;
  Service: string;
  Source: string;
  Prefixes: string[] | null;
  Status: string;
  Problems: string[] | null;
  Instances: unknown[] | null;
  Middleware: string[] | null;
}

const METRICS = ["IngressRequests", "IngressErrors", "IngressLatencyMS"];
const describe = (route: Route) => `${route.Prefixes?.join(" ")} ${route.Namespace} ${route.Service} ${route.Source}`;

export default function Ingress() {
  const namespace = session.namespace.value;
  const live = usePolled<Route[] | null>(withQuery("/v1/ingress/routes", { namespace }));
  const usage = useUsage(live.data?.length ? { by: "service", namespace, since: "1h", points: 30, metric: METRICS } : null);
  return (
    <>
      <Head title="Ingress">Routes from host names and paths to services</Head>
      {usage.error && <p class="stale">Traffic is unavailable: {usage.error.message}</p>}
      {usage.data && <MissingNodes nodes={usage.data.Unreachable} />}
      <ResourceList<Route>
        what="route"
        live={live}
        rowKey={describe}
        text={describe}
        columns={[
          {
            title: "Route",
            cell: (route) => (
              <>
                <a class="strong wrap" href={serviceLink(route.Service, route.Namespace)}>{route.Prefixes?.join(", ") || route.Service}</a>
                {Boolean(route.Middleware?.length) && <div class="hint wrap">Middleware: {route.Middleware?.join(", ")}</div>}
                {route.Problems?.map((problem) => <div key={problem} class="bad wrap">{sentence(problem)}</div>)}
              </>
            ),
            sort: describe,
          },
          { title: "Status", cell: (route) => <Status status={route.Status} tone={route.Status !== "ready" ? "bad" : route.Problems?.length ? "warning" : "good"} />, sort: (route) => route.Status },
          { title: "Service", cell: (route) => route.Service, sort: (route) => route.Service, minor: true },
          NAMESPACE,
          { title: "Instances", cell: (route) => route.Instances?.length ?? 0, right: true, minor: true },
          { title: "Service traffic (1h)", cell: (route) => usage.data && <Traffic route={route} history={usage.data} />, minor: true },
        ]}
        empty={
          <Empty icon={Globe} title="No routes">
            Add <code>{'ingress { host_names = ["www.example.org"] }'}</code> to a service to serve it over HTTPS.
          </Empty>
        }
      />
    </>
  );
}

function Traffic({ route, history }: { route: Route; history: UsageHistory }) {
  const own = { ...history, Series: history.Series.filter((series) => series.Service === route.Service && series.Namespace === route.Namespace) };
  const [requests = 0, errors = 0, latencyMs = 0] = METRICS.map((metric) => total(own, metric).reduce<number>((sum, value) => sum + (value ?? 0), 0));
  if (!requests) return <span class="quiet">no requests</span>;
  return (
    <div class="trend">
      <Sparkline values={total(own, "IngressRequests")} />
      <div>
        {plural(Math.round(requests), "request")}
        <div class="hint">{percent(errors / requests)} errors, {Math.round(latencyMs / requests)} ms mean</div>
      </div>
    </div>
  );
}
