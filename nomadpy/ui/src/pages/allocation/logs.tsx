/** A task's live log. */
import { path, withQuery } from "../../api/client.ts";
import { LogView } from "../../components/log-view.tsx";
import { currentQuery, setQuery } from "../../router.ts";
import type { AllocationPartProps } from "./props.ts";

const BEGIN_BYTES = 200_000;

export function Logs({ alloc, task }: AllocationPartProps) {
  const kind = currentQuery.value.get("type") === "stderr" ? "stderr" : "stdout";
  const query = { task, type: kind, follow: true, origin: "end", offset: BEGIN_BYTES, plain: true };
  const choice = (
    <div role="group" aria-label="Output" class="buttons">
      {(["stdout", "stderr"] as const).map((name) => (
        <button key={name} type="button" aria-pressed={name === kind} onClick={() => setQuery({ type: name })}>
          {name}
        </button>
      ))}
    </div>
  );
  return (
    <LogView url={withQuery(path`/v1/client/fs/logs/${alloc.ID}`, query)} label={`${kind} of ${task}`} tools={choice}>
      For the full log, run{" "}
      <code>
        nomadpy alloc logs {kind === "stderr" ? "-stderr " : ""}
        {alloc.ID.slice(0, 8)} {task}
      </code>
    </LogView>
  );
}
