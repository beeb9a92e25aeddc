/** Resource recommendations, which can be applied or dismissed. */
import { Lightbulb } from "lucide-preact";
import { put, withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { Action } from "../../components/dialog.tsx";
import { Box } from "../../components/page.tsx";
import { Empty, Loaded } from "../../components/states.tsx";
import { Table } from "../../components/table.tsx";
import { mebibytes, megahertz } from "../../format.ts";
import { jobLink } from "../../router.ts";
import { session } from "../../session.ts";

interface Recommendation {
  ID: string;
  Namespace: string;
  JobID: string;
  Group: string;
  Task: string;
  Resource: string;
  Value: number;
  Current: number;
}

const change = (one: Recommendation): string => {
  const [name, show] = one.Resource === "CPU" ? ["CPU", megahertz] : ["Memory", mebibytes];
  return `${name}: ${show(one.Current)} → ${show(one.Value)}`;
};

export function Recommendations() {
  const live = useLive<Recommendation[]>(withQuery("/v1/recommendations", { namespace: session.namespace.value }), ["Job"]);
  const decide = (one: Recommendation, decision: "Apply" | "Dismiss") => async () => {
    const url = withQuery("/v1/recommendations/apply", { namespace: one.Namespace });
    const { Errors: errors } = await put<{ Errors: { Error: string }[] | null }>(url, { [decision]: [one.ID] });
    live.reload();
    if (errors?.length) throw new Error(errors[0]?.Error);
    return decision === "Apply" ? `Updating ${one.JobID}` : "Dismissed the recommendation";
  };
  return (
    <Box title="Recommendations">
      <Loaded live={live}>
        {(rows) => (
          <Table
            what="recommendation"
            rows={rows}
            rowKey={(one) => one.ID}
            empty={
              <Empty icon={Lightbulb} title="No recommendations">
                To get them, add a <code>scaling "cpu"</code> or <code>scaling "mem"</code> block to a task.
              </Empty>
            }
            columns={[
              {
                title: "Job",
                cell: (one) => (
                  <a class="strong wrap" href={jobLink(one.JobID, one.Namespace)}>
                    {one.JobID}
                  </a>
                ),
                sort: (one) => one.JobID,
              },
              { title: "Task", cell: (one) => `${one.Group}.${one.Task}`, minor: true },
              { title: "Change", cell: change },
              {
                title: "Actions",
                silent: true,
                right: true,
                cell: (one) => (
                  <div class="row-actions">
                    <Action label="Apply" needs="submit-job" namespace={one.Namespace} name={`Apply ${change(one)} to ${one.JobID}`} ask={`Update ${one.JobID}?`} run={decide(one, "Apply")}>
                      <p>{change(one)}. This deploys a new version, which replaces the group's allocations.</p>
                    </Action>
                    <Action label="Dismiss" needs="submit-job" namespace={one.Namespace} name={`Dismiss ${change(one)} for ${one.JobID}`} run={decide(one, "Dismiss")} />
                  </div>
                ),
              },
            ]}
          />
        )}
      </Loaded>
    </Box>
  );
}
