/** The cluster network: its nodes, the jobs' policies, and a connection check. */
import { useSignal } from "@preact/signals";
import { path, withQuery } from "../../api/client.ts";
import { usePolled } from "../../api/every.ts";
import { useLive } from "../../api/live.ts";
import { topicOf } from "../../api/topics.ts";
import type { JobStub } from "../../api/types.ts";
import { Field } from "../../components/field.tsx";
import { JobLinks } from "../../components/links.tsx";
import { Box, Facts, Head } from "../../components/page.tsx";
import { NAMESPACE, ResourceList } from "../../components/resource-list.tsx";
import { Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { Table } from "../../components/table.tsx";
import { WithCode } from "../../components/with-code.tsx";
import { NO_RUNS } from "../../filter.ts";
import { sentence } from "../../format.ts";
import { nodeLink } from "../../router.ts";
import { namespaceOr, session } from "../../session.ts";

interface NetworkStatus {
  Config: { Enabled: boolean; CIDR: string; ServiceCIDR: string; AllowUnencrypted: boolean; IsolateNamespaces: boolean };
  Nodes: Record<"ID" | "Name" | "Status" | "Subnet" | "Address" | "Backend" | "Problem", string>[] | null;
}

interface Check {
  Paths: { Source: string; Destination: string; Allowed: boolean; Steps: { Name: string; Passed: boolean; Detail: string }[] }[];
}

interface Policy {
  AllowFrom?: string[] | null;
  Egress?: { Allow?: string[] | null } | null;
  Isolate?: boolean;
}

export default function Network() {
  const live = usePolled<NetworkStatus>("/v1/network/status");
  const jobs = useLive<JobStub[]>(withQuery("/v1/jobs", { namespace: session.namespace.value, filter: NO_RUNS }), ["Job"]);
  return (
    <>
      <Head title="Network" />
      <Loaded live={live}>{(status) => <Overlay status={status} />}</Loaded>
      <ConnectionCheck />
      <Box title="Network policies">
        <ResourceList<JobStub>
          what="job"
          live={jobs}
          rowKey={(job) => `${job.Namespace}/${job.ID}`}
          text={(job) => `${job.Namespace} ${job.ID}`}
          pageRows={10}
          columns={[
            { title: "Job", cell: (job) => <JobLinks jobs={[job.ID]} namespace={job.Namespace} /> },
            NAMESPACE,
            { title: "Policy", cell: (job) => <JobPolicy job={job} /> },
          ]}
        />
      </Box>
    </>
  );
}

function Overlay({ status: { Config: config, Nodes: nodes } }: { status: NetworkStatus }) {
  return (
    <Box title="Cluster network" tools={<Status status={config.Enabled ? "enabled" : "disabled"} />}>
      {config.Enabled ? (
        <Facts
          facts={[
            ["Allocation addresses", config.CIDR],
            ["Service addresses", config.ServiceCIDR],
            ["Encryption", config.AllowUnencrypted ? "optional" : "required"],
            ["Namespaces", config.IsolateNamespaces ? "isolated" : "not isolated"],
          ]}
        />
      ) : (
        <p>
          Run <code>nomadpy network enable</code> to give each allocation an address that works on every node, and to use network policies.
        </p>
      )}
      {nodes?.some((node) => node.Subnet || (config.Enabled && node.Problem)) && (
        <div class="after">
          <Table
            what="node"
            rows={nodes}
            rowKey={(node) => node.ID + node.Subnet}
            pageRows={10}
            columns={[
              {
                title: "Node",
                cell: (node) => (
                  <>
                    <a href={nodeLink(node.ID)}>{node.Name}</a>
                    {node.Problem && <div class="bad wrap">{sentence(node.Problem)}</div>}
                  </>
                ),
              },
              { title: "Status", cell: (node) => <Status status={node.Status} /> },
              { title: "Subnet", cell: (node) => node.Subnet || "–" },
              { title: "Tunnel", cell: (node) => `${node.Backend} ${node.Address}`, minor: true },
            ]}
          />
        </div>
      )}
    </Box>
  );
}

/** The job list omits policies, so each visible row reads its own job. */
function JobPolicy({ job }: { job: JobStub }) {
  const { data, error } = useLive<{ NetworkPolicy?: Policy | null }>(withQuery(path`/v1/job/${job.ID}`, { namespace: job.Namespace }), [topicOf("Job", job.ID)]);
  if (error) return <span class="bad wrap">{error.message}</span>;
  if (!data) return <span class="quiet loading">Loading…</span>;
  const policy = data.NetworkPolicy;
  if (!policy) return <span class="quiet">cluster default</span>;
  return (
    <div class="wrap">
      {policy.Isolate && <div>Isolated from its own namespace</div>}
      {Boolean(policy.AllowFrom?.length) && <div>Allows {policy.AllowFrom?.join(", ")}</div>}
      <div>Egress: {policy.Egress ? policy.Egress.Allow?.join(", ") || "none" : "unrestricted"}</div>
    </div>
  );
}

function ConnectionCheck() {
  const source = useSignal("");
  const destination = useSignal("");
  const url = useSignal<string | null>(null);
  const live = useLive<Check>(url.value, []);
  const submit = (event: Event) => {
    event.preventDefault();
    url.value = withQuery("/v1/network/check", { namespace: namespaceOr(""), from: source.value.trim(), to: destination.value.trim() });
    live.reload();
  };
  return (
    <Box title="Check a connection">
      <form class="form inline" onSubmit={submit}>
        <Field label="Source" value={source} required hint={`A job or allocation in namespace ${namespaceOr("")}, such as web`} />
        <Field label="Destination" value={destination} required hint="A job, service or IP, such as billing/api:8000" />
        <button type="submit">Check</button>
      </form>
      {url.value && !live.data && !live.error && <p class="quiet loading after">Checking…</p>}
      {live.error ? (
        <p class="failure after" role="alert"><WithCode text={sentence(live.error.message)} /></p>
      ) : (
        live.data?.Paths.map((route) => (
          <section key={route.Source + route.Destination} class="after">
            <h3 class="wrap">{route.Allowed ? "Allowed" : "Blocked"}: {route.Source} → {route.Destination}</h3>
            <ul class="rows">
              {route.Steps.map((step) => (
                <li key={step.Name}>
                  <Status status={`${step.Name} ${step.Passed ? "ok" : "blocked"}`} tone={step.Passed ? "good" : "bad"} />
                  <span class="grow"><WithCode text={step.Detail} /></span>
                </li>
              ))}
            </ul>
          </section>
        ))
      )}
    </Box>
  );
}
