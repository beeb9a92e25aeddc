/** Ingress routes, with their problems and their services' traffic. */
import { Globe } from "lucide-preact";
import { withQuery } from "../../api/client.ts";
import { usePolled } from "../../api/every.ts";
import { Sparkline } from "../../components/figures.tsx";
import { Head } from "../../components/page.tsx";
import { NAMESPACE, ResourceList } from "../../components/resource-list.tsx";
import { Empty } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { percent, plural, sentence } from "../../format.ts";
import { serviceLink } from "../../router.ts";
import { session } from "../../session.ts";
import { latency, type Traffic } from "../application/traffic.ts";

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

const TRAFFIC_MS = 15_000;
const describe = (route: Route) => `${route.Prefixes?.join(" ")} ${route.Namespace} ${route.Service} ${route.Source}`;

export default function Ingress() {
  const namespace = session.namespace.value;
  const live = usePolled<Route[] | null>(withQuery("/v1/ingress/routes", { namespace }));
  return (
    <>
      <Head title="Ingress">Routes from host names and paths to services</Head>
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
          { title: "Service traffic (1h)", cell: (route) => <ServiceTraffic route={route} />, minor: true },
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

/** These are the numbers from the application's page, which leave out the cluster's own checks. */
function ServiceTraffic({ route }: { route: Route }) {
  const { data, error } = usePolled<Traffic>(withQuery("/v1/ingress/traffic", { namespace: route.Namespace, service: route.Service, since: "1h" }), TRAFFIC_MS);
  if (error) return <span class="quiet wrap">unavailable: {error.message}</span>;
  if (!data) return null;
  const { Requests: requests, Errors: errors, P50MS: medianMs } = data.Total;
  return (
    <>
      {requests ? (
        <div class="trend">
          <Sparkline values={data.History.map((interval) => interval.Requests)} />
          <div>
            {plural(Math.round(requests), "request")}
            <div class="hint">{percent(errors / requests)} errors, {latency(medianMs)} median</div>
          </div>
        </div>
      ) : (
        <span class="quiet">no requests</span>
      )}
      {data.Unreachable.length > 0 && <div class="hint">{plural(data.Unreachable.length, "node")} did not respond</div>}
    </>
  );
}
