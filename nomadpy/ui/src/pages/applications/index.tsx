/** The stacks that `nomadpy up` and `nomadpy stack deploy` created. */
import { Package } from "lucide-preact";
import type { JobStub } from "../../api/types.ts";
import { Time } from "../../components/figures.tsx";
import { useMarkedJobs } from "../../components/job-columns.tsx";
import { JobLinks } from "../../components/links.tsx";
import { Head } from "../../components/page.tsx";
import { NAMESPACE, ResourceList } from "../../components/resource-list.tsx";
import { Empty } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { STACK_KEY } from "../../filter.ts";
import { stateOf } from "../../health.ts";
import { applicationLink } from "../../router.ts";
import { session } from "../../session.ts";
import { toneOf } from "../../status.ts";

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

function States({ jobs }: { jobs: JobStub[] }) {
  const states = jobs.map((job) => stateOf(job));
  return (
    <span class="addresses">
      {[...new Set(states)].sort().map((state) => (
        <Status key={state} tone={toneOf(state)} status={`${states.filter((other) => other === state).length} ${state}`} />
      ))}
    </span>
  );
}

export default function Applications() {
  const live = useMarkedJobs(STACK_KEY, session.namespace.value);
  return (
    <>
      <Head title="Applications">Stacks of jobs that are deployed and rolled back together</Head>
      <ResourceList<Stack>
        what="application"
        live={{ ...live, data: live.data && stacksOf(live.data) }}
        rowKey={(stack) => `${stack.Namespace}/${stack.Name}`}
        text={(stack) => `${stack.Namespace} ${stack.Name}`}
        order="Name"
        columns={[
          { title: "Name", cell: (stack) => <a class="strong wrap" href={applicationLink(stack.Name, stack.Namespace)}>{stack.Name}</a>, sort: (stack) => stack.Name },
          NAMESPACE,
          { title: "Health", cell: (stack) => <States jobs={stack.jobs} /> },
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
