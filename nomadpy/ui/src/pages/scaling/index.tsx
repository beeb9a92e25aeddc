/** Scaling policies, with the autoscaler's last decision on each. */
import { path, withQuery } from "../../api/client.ts";
import { usePolled } from "../../api/every.ts";
import { useLive } from "../../api/live.ts";
import { Time } from "../../components/figures.tsx";
import { JobLinks } from "../../components/links.tsx";
import { Head } from "../../components/page.tsx";
import { ResourceList } from "../../components/resource-list.tsx";
import { Empty } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { plural } from "../../format.ts";
import { session } from "../../session.ts";

interface PolicyStub {
  ID: string;
  Enabled: boolean;
  Target: { Namespace: string; Job: string; Group: string };
}

interface Policy {
  Min: number;
  Max: number;
  LastEvaluation?: { Time: number; Count: number; Wanted: number; Reason: string; Held: string } | null;
}

export default function Scaling() {
  const live = useLive<PolicyStub[] | null>(withQuery("/v1/scaling/policies", { namespace: session.namespace.value }), ["Job"]);
  return (
    <>
      <Head title="Scaling policies" />
      <ResourceList<PolicyStub>
        what="task group"
        live={live}
        rowKey={(policy) => policy.ID}
        text={(policy) => Object.values(policy.Target).join(" ")}
        order="Job"
        pageRows={15}
        columns={[
          { title: "Job", cell: ({ Target: target }) => <JobLinks jobs={[target.Job]} namespace={target.Namespace} />, sort: (policy) => policy.Target.Job },
          { title: "Group", cell: (policy) => policy.Target.Group, minor: true },
          { title: "Namespace", cell: (policy) => policy.Target.Namespace, minor: true },
          { title: "Status", cell: (policy) => <Status status={policy.Enabled ? "enabled" : "disabled"} />, minor: true },
          { title: "Limits and last decision", cell: (policy) => <Decision stub={policy} /> },
        ]}
        empty={
          <Empty title="No scaling policies">
            Add a <code>scaling</code> block to a task group to limit its count, or to scale it automatically.
          </Empty>
        }
      />
    </>
  );
}

function Decision({ stub }: { stub: PolicyStub }) {
  const { data, error } = usePolled<Policy>(withQuery(path`/v1/scaling/policy/${stub.ID}`, { namespace: stub.Target.Namespace }));
  if (error) return <span class="bad wrap">{error.message}</span>;
  if (!data) return <span class="quiet loading">Loading…</span>;
  const last = data.LastEvaluation;
  return (
    <div class="wrap">
      {data.Min} to {plural(data.Max, "instance")}
      <div class="hint">
        {last ? (
          <>
            {[`Has ${last.Count}, recommends ${last.Wanted}`, last.Reason, last.Held].filter(Boolean).join("; ")} (<Time ns={last.Time} />)
          </>
        ) : (
          "The autoscaler has not evaluated it"
        )}
      </div>
    </div>
  );
}
