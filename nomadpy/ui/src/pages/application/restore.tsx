/** Restore all of an application's volumes and databases to one time, as `nomadpy backup restore` does. */
import { useSignal } from "@preact/signals";
import { put } from "../../api/client.ts";
import { operation, type Printed } from "../../api/operations.ts";
import { PlannedAction } from "../../components/planned-action.tsx";

interface Restore extends Printed {
  Parts: { Kind: string; Name: string; Time: number; Error: string }[];
  UndoTime: number;
}

const DAY_MS = 86_400_000;
/** The value of a datetime-local input. */
const local = (ms: number): string => new Date(ms - new Date(ms).getTimezoneOffset() * 60_000).toISOString().slice(0, 19);
const shown = (ns: number): string => local(ns / 1e6).replace("T", " ");

export function RestoreData({ name, namespace }: { name: string; namespace: string }) {
  const [time, result] = [useSignal(local(Date.now() - DAY_MS)), useSignal("")];
  const url = operation("stack-restore", name, namespace, { to: Math.floor(Date.parse(time.value) / 1000) });
  const run = async (plan?: Printed) => {
    const { Parts, UndoTime, Warnings } = await put<Restore>(url, undefined, { waitMs: DAY_MS });
    const failures = Parts.filter((part) => part.Error).map((part) => `${part.Name} does not work: ${part.Error}`);
    const undo = UndoTime ? `To undo this, restore to ${shown(UndoTime)}.` : "";
    result.value = ["The data is restored.", undo, ...failures, Warnings.replace(plan?.Warnings ?? "", "")].join(" ");
  };
  const steps = (plan: Printed) => (plan as Restore).Parts.filter((part) => part.Kind !== "job").map((part) => `Restore ${part.Kind} ${part.Name} to ${shown(part.Time)}`).join("\n");
  return (
    <>
      <div class="table-tools">
        <input type="datetime-local" step={1} aria-label="Time to restore to" value={time.value} onInput={(event) => (time.value = event.currentTarget.value)} />
        <PlannedAction label="Restore data" confirm="Restore" danger disabled={!time.value} ask={`Restore the data of ${name}?`} planUrl={url} describe={steps} run={run}>
          <p>The application stops until this is done, and its code does not change. Its current data is backed up first, so you can undo this. Once it has started, the restore continues even if you close this dialog. Times are local.</p>
        </PlannedAction>
      </div>
      {result.value && <p role="status">{result.value}</p>}
    </>
  );
}
