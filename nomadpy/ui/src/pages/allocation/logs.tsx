/** A task's live log. */
import { path, withQuery } from "../../api/client.ts";
import { LogView } from "../../components/log-view.tsx";
import { Segments } from "../../components/page.tsx";
import { currentQuery, setQuery } from "../../router.ts";
import type { AllocationPartProps } from "./props.ts";

const STREAMS = [["stdout", "stdout"], ["stderr", "stderr"]] as const;
const BEGIN_BYTES = 200_000;

export function Logs({ alloc, task }: AllocationPartProps) {
  const kind = currentQuery.value.get("type") === "stderr" ? "stderr" : "stdout";
  const query = { task, type: kind, follow: true, origin: "end", offset: BEGIN_BYTES, plain: true };
  const choice = <Segments label="Output" options={STREAMS} value={kind} choose={(type) => setQuery({ type })} />;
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
