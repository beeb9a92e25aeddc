/** The databases that `nomadpy postgres` created. */
import { Database } from "lucide-preact";
import type { JobStub } from "../../api/types.ts";
import { HEALTH, UNKNOWN_HEALTH, useMarkedJobs } from "../../components/job-columns.tsx";
import { Head } from "../../components/page.tsx";
import { NAMESPACE, ResourceList } from "../../components/resource-list.tsx";
import { Empty } from "../../components/states.tsx";
import { DATABASE_KEY } from "../../filter.ts";
import { databaseLink } from "../../router.ts";
import { session } from "../../session.ts";

export default function Databases() {
  const live = useMarkedJobs(DATABASE_KEY, session.namespace.value);
  return (
    <>
      <Head title="Databases" />
      <ResourceList<JobStub>
        what="database"
        live={live}
        rowKey={(job) => `${job.Namespace}/${job.ID}`}
        columns={[{ title: "Name", cell: (job) => <a class="strong wrap" href={databaseLink(job.ID, job.Namespace)}>{job.ID}</a> }, NAMESPACE, live.error ? UNKNOWN_HEALTH : HEALTH]}
        empty={
          <Empty icon={Database} title="No databases">
            Run <code>nomadpy postgres create NAME</code> for PostgreSQL with replication, failover and backups.
          </Empty>
        }
      />
    </>
  );
}
