/** The service page: instances, checks, traffic, addresses and allowed callers. */
import { path, withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { topicOf } from "../../api/topics.ts";
import { NodeLink } from "../../components/links.tsx";
import { Box, Facts, Head } from "../../components/page.tsx";
import { Empty, Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { Table } from "../../components/table.tsx";
import { duration, shortId } from "../../format.ts";
import { splitNamespace } from "../../match.ts";
import { allocationLink, BASE, jobLink, serviceLink, type PageProps } from "../../router.ts";
import { namespaceOr } from "../../session.ts";
import { toneOf } from "../../status.ts";
import { allowed, allState, blocksOf, dnsName, instanceState } from "../services/state.ts";
import type { JobWithServices, Registration, ServiceBlock } from "../services/types.ts";
import { TrafficCharts } from "./traffic.tsx";

export default function ServicePage({ params }: PageProps) {
  const said = splitNamespace(params["name"] ?? "");
  const namespace = namespaceOr(said.namespace);
  const live = useLive<Registration[]>(withQuery(path`/v1/service/${said.name}`, { namespace }), [topicOf("Service", said.name)]);
  const instances = live.data ?? [];
  const jobs = [...new Set(instances.map((one) => one.JobID))].sort();
  const state = allState(instances);
  return (
    <>
      <Head title={said.name} above={[`${BASE}/services`, "Services"]}>
        {live.data && <Status status={state.word} tone={state.tone} />}
        <span>namespace {namespace}</span>
      </Head>
      <Loaded live={live}>
        {(found) => (
          <>
            <Box title="Instances">
              <Instances instances={found} />
            </Box>
            <TrafficCharts service={said.name} namespace={namespace} />
            {jobs.map((job) => (
              <Reach key={job} job={job} namespace={namespace} service={said.name} />
            ))}
          </>
        )}
      </Loaded>
    </>
  );
}

function Instances({ instances }: { instances: Registration[] }) {
  return (
    <Table
      what="instance"
      rows={instances}
      rowKey={(one) => one.ID}
      text={(one) => `${one.Address}:${one.Port} ${one.AllocID} ${one.JobID} ${(one.Tags ?? []).join(" ")} ${instanceState(one).word}`}
      pageRows={25}
      empty={<Empty certain title="No running instances">Instances appear when an allocation with this service starts.</Empty>}
      columns={[
        {
          title: "Address",
          cell: (one) => <code>{one.Address.includes(":") ? `[${one.Address}]:${one.Port}` : `${one.Address}:${one.Port}`}</code>,
          sort: (one) => `${one.Address}:${one.Port}`,
        },
        {
          title: "Checks",
          cell: (one) => <Checks instance={one} />,
          sort: (one) => instanceState(one).word,
        },
        {
          title: "Allocation",
          cell: (one) => (
            <a href={allocationLink(one.AllocID)}>
              <code>{shortId(one.AllocID)}</code>
            </a>
          ),
        },
        {
          title: "Node",
          cell: (one) => <NodeLink id={one.NodeID} />,
          minor: true,
        },
        { title: "Tags", cell: (one) => <span class="wrap">{(one.Tags ?? []).join(", ")}</span>, minor: true },
      ]}
    />
  );
}

interface CheckResult {
  ID: string;
  Check: string;
  Service: string;
  Status: string;
  Output: string;
}

/** The latest result of each check, fetched from its client. */
function Checks({ instance }: { instance: Registration }) {
  const state = instanceState(instance);
  const { data } = useLive<Record<string, CheckResult>>(path`/v1/allocation/${instance.AllocID}/checks`, [
    topicOf("Service", instance.ServiceName),
  ]);
  const results = Object.values(data ?? {}).filter((one) => one.Service === instance.ServiceName);
  if (!results.length) return <Status status={state.word} tone={state.tone} />;
  return (
    <ul>
      {results.map((one) => (
        <li key={one.ID}>
          <Status status={one.Status} tone={one.Status === "success" ? "good" : toneOf(one.Status === "failure" ? "failed" : one.Status)} />{" "}
          <span class="hint wrap">{one.Output || one.Check}</span>
        </li>
      ))}
    </ul>
  );
}

/** A job's definition of the service. */
function Reach({ job, namespace, service }: { job: string; namespace: string; service: string }) {
  const live = useLive<JobWithServices>(withQuery(path`/v1/job/${job}`, { namespace }), [topicOf("Job", job)]);
  return (
    <Box title={`Defined by job ${job}`} tools={<a href={jobLink(job, namespace)}>View job</a>}>
      <Loaded live={live}>{(found) => blocksOf(found, service).map((block, at) => <Block key={at} block={block} namespace={namespace} />)}</Loaded>
    </Box>
  );
}

function Block({ block, namespace }: { block: ServiceBlock; namespace: string }) {
  const { Proxy: proxy } = block;
  const upstreams = block.Connect?.SidecarService?.Proxy?.Upstreams ?? [];
  return (
    <div class="roomy prose">
      <Facts
        facts={[
          ["DNS name", <code>{dnsName(block.Name, namespace)}</code>],
          ["Proxy port", proxy?.Port ? `${proxy.Port}${proxy.Protocol === "udp" ? " (UDP)" : ""}` : undefined],
          ["Host names", proxy?.HostNames?.join(", ")],
          ["Reachable from", proxy && (proxy.Publish ? "everywhere" : "nodes and their tasks")],
          ["Connection wait time", proxy?.Wait ? duration(proxy.Wait / 1e9) : undefined],
          ["Allowed callers", proxy ? <Allowed jobs={proxy.Allow} namespace={namespace} /> : "anyone who can reach the instances"],
          [
            "Upstreams",
            upstreams.length
              ? upstreams.map((one, at) => (
                  <>
                    {at > 0 && ", "}
                    <a href={serviceLink(one.DestinationName, namespace)}>{one.DestinationName}</a> on port {one.LocalBindPort}
                  </>
                ))
              : undefined,
          ],
          [
            "Declared checks",
            (block.Checks ?? [])
              .map((one) => `${[one.Name, one.Type, one.Path].filter(Boolean).join(" ")} every ${duration(one.Interval / 1e9)}`)
              .join("; ") || "none. Other checks can still apply, such as an image's HEALTHCHECK, and the Instances table shows them",
          ],
        ]}
      />
    </div>
  );
}

function Allowed({ jobs, namespace }: { jobs: string[] | undefined; namespace: string }) {
  if (!jobs) return <>anyone who can reach the port</>;
  if (!jobs.length) return <>nobody</>;
  return (
    <>
      tasks in{" "}
      {jobs.map((text, at) => {
        const one = allowed(text, namespace);
        return (
          <>
            {at > 0 && ", "}
            <a href={jobLink(one.job, one.namespace)}>{text}</a>
          </>
        );
      })}
    </>
  );
}
