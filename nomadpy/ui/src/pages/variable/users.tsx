/** The jobs that read a variable, and how each one gets a new value. */
import { useLive } from "../../api/live.ts";
import { operation } from "../../api/operations.ts";
import { Box } from "../../components/page.tsx";
import { plural } from "../../format.ts";
import { jobLink } from "../../router.ts";
import { Restart } from "../job/actions.tsx";

interface Users {
  Jobs: (Record<"ID" | "Name" | "Namespace" | "Type", string> & { ChangeModes: string[] })[];
  NotSearched: number;
}

const EFFECTS: Record<string, string> = {
  deploy: "Rolls out a change automatically.",
  restart: "Restarts automatically after a change.",
  signal: "Gets a signal after a change.",
  script: "Runs its change script.",
  noop: "After a change, running tasks keep the old value until they restart.",
};

export function UsedBy({ variable, namespace }: { variable: string; namespace: string }) {
  const { data, error } = useLive<Users>(operation("variable-users", variable, namespace), []);
  return (
    <Box title="Used by">
      {error ? <p class="quiet">Cannot search the jobs: {error.message}</p> : !data && <p class="quiet loading">Loading…</p>}
      <ul class="rows">
        {data?.Jobs.map((job) => (
          <li key={job.ID}>
            <a class="strong" href={jobLink(job.ID, namespace)}>{job.ID}</a>
            <span class="grow quiet">{job.ChangeModes.map((mode) => EFFECTS[mode]).join(" ")}</span>
            {job.ChangeModes.includes("noop") && !job.Type.includes("batch") && <Restart job={job} label="Rolling restart" />}
          </li>
        ))}
      </ul>
      {data && (
        <p class="hint">
          {data.Jobs.length === 0 && `No job in namespace ${namespace} names this path in a secret block or an inline template. `}
          Jobs that compute the path or use the API are not detected.
          {data.NotSearched > 0 && ` The search skipped ${plural(data.NotSearched, "job")}, because the namespace has too many.`}
        </p>
      )}
    </Box>
  );
}
