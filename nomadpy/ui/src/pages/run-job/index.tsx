/** The new job page: pick a template, plan it and run it. */
import { useSignal } from "@preact/signals";
import { JobEditor } from "../../components/job-editor.tsx";
import { Head } from "../../components/page.tsx";
import { BASE } from "../../router.ts";
import { EVERY, session } from "../../session.ts";
import { EXAMPLES } from "./examples.ts";

export default function RunJob() {
  const chosen = useSignal(0);
  const namespace = session.namespace.value === EVERY ? "default" : session.namespace.value;
  return (
    <>
      <Head title="New job" above={[`${BASE}/jobs`, "Jobs"]} />
      <div class="table-tools" role="group" aria-label="Template">
        {EXAMPLES.map(([label], at) => (
          <button key={label} type="button" aria-pressed={at === chosen.value} onClick={() => (chosen.value = at)}>
            {label}
          </button>
        ))}
      </div>
      <JobEditor key={chosen.value} source={EXAMPLES[chosen.value]?.[1] ?? ""} namespace={namespace} />
    </>
  );
}
