/** The stacks that `nomadpy up` and `nomadpy stack deploy` created. */
import { Package } from "lucide-preact";
import { useDatabases } from "../../api/databases.ts";
import type { JobStub } from "../../api/types.ts";
import { type ApplicationHealth, applicationHealth } from "../../application-health.ts";
import { Time } from "../../components/figures.tsx";
import { useMarkedJobs } from "../../components/job-columns.tsx";
import { JobLinks } from "../../components/links.tsx";
import { Head } from "../../components/page.tsx";
import { NAMESPACE, ResourceList } from "../../components/resource-list.tsx";
import { Empty } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { STACK_KEY } from "../../filter.ts";
import { severity } from "../../health.ts";
import { allows } from "../../permissions.ts";
import { applicationLink, BASE } from "../../router.ts";
import { session } from "../../session.ts";

interface Stack {
  Name: string;
  Namespace: string;
  jobs: JobStub[];
}

function stacksOf(jobs: JobStub[]): Stack[] {
  const stacks = new Map<string, Stack>();
  for (const job of jobs) {
    const name = job.Meta?.[STACK_KEY];
    if (!name) continue;
    const key = applicationLink(name, job.Namespace);
    if (!stacks.has(key)) stacks.set(key, { Name: name, Namespace: job.Namespace, jobs: [] });
    stacks.get(key)!.jobs.push(job);
  }
  return [...stacks.values()];
}

const updated = (stack: Stack) => Math.max(...stack.jobs.map((job) => job.SubmitTime));

function Health({ health, isStale }: { health: ApplicationHealth; isStale: boolean }) {
  const [worst] = health.problems;
  return (
    <>
      <Status status={isStale ? "unknown" : health.state} /> <span class="hint wrap">{health.counts}</span>
      {worst && (
        <div class="hint wrap">
          {worst.isDatabase && "Database "}
          {worst.name}: {worst.reason || worst.state}
          {health.problems.length > 1 && ` (and ${health.problems.length - 1} more)`}
        </div>
      )}
    </>
  );
}

export default function Applications() {
  const live = useMarkedJobs(STACK_KEY, session.namespace.value);
  const databases = useDatabases(session.namespace.value);
  const healthOf = (stack: Stack) => applicationHealth(stack.jobs, databases.data);
  return (
    <>
      <Head title="Applications" actions={allows("submit-job") && <a class="button primary" href={`${BASE}/new-application`}>New application</a>}>Stacks of jobs that are deployed and rolled back together</Head>
      {databases.error && !live.error && <p class="stale">Could not check their databases: {databases.error}</p>}
      <ResourceList<Stack>
        what="application"
        live={{ ...live, data: live.data && stacksOf(live.data) }}
        rowKey={(stack) => `${stack.Namespace}/${stack.Name}`}
        text={(stack) => `${stack.Namespace} ${stack.Name}`}
        order="Name"
        columns={[
          { title: "Name", cell: (stack) => <a class="strong wrap" href={applicationLink(stack.Name, stack.Namespace)}>{stack.Name}</a>, sort: (stack) => stack.Name },
          NAMESPACE,
          { title: "Health", cell: (stack) => <Health health={healthOf(stack)} isStale={Boolean(live.error)} />, sort: (stack) => severity(healthOf(stack).state) },
          { title: "Services", cell: (stack) => <JobLinks jobs={stack.jobs.map((job) => job.ID)} namespace={stack.Namespace} />, minor: true },
          { title: "Updated", cell: (stack) => <Time ns={updated(stack)} />, sort: updated, right: true },
        ]}
        empty={
          <Empty icon={Package} title="No applications">
            Run <code>nomadpy up</code> in a directory with a Compose file or job files.
          </Empty>
        }
      />
    </>
  );
}
