/** Restore all of an application's volumes and databases to one time, as `nomadpy backup restore` does. */
import { type ApiError, get, put } from "../../api/client.ts";
import { OPERATION_MS, operation, type Printed } from "../../api/operations.ts";
import { announce } from "../../components/announce.tsx";
import { Action, showForm } from "../../components/dialog.tsx";
import { Field } from "../../components/field.tsx";
import { PlanDetails } from "../../components/planned-action.tsx";
import { inputTime, localTime, withLocalTimes } from "../../local-time.ts";

interface Restore extends Printed {
  Parts: { Kind: string; Name: string; Time: number; Error: string }[];
  UndoTime: number;
}

const DAY_MS = 86_400_000;

/** lastBackupNs: the newest backup, which is a time that every store with a backup can be restored to. */
export function RestoreData({ name, namespace, lastBackupNs }: { name: string; namespace: string; lastBackupNs: number }) {
  const inLocalTime = (cause: ApiError) => {
    throw new Error(withLocalTimes(cause.message));
  };
  const review = async ({ time }: { time: string }) => {
    const url = operation("stack-restore", name, namespace, { to: Math.floor(Date.parse(time) / 1000) });
    const plan = await get<Restore>(url, { waitMs: OPERATION_MS }).catch(inLocalTime);
    const steps = plan.Parts.filter((part) => part.Kind !== "job").map((part) => `Restore ${part.Kind} ${part.Name} to ${localTime(part.Time / 1e6)}`);
    const run = async () => {
      const { Parts, UndoTime, Warnings } = await put<Restore>(url, undefined, { waitMs: DAY_MS }).catch(inLocalTime);
      const failures = Parts.filter((part) => part.Error).map((part) => `${part.Name} does not work: ${part.Error}`);
      const undo = UndoTime ? `To undo this, restore to ${localTime(UndoTime / 1e6)}.` : "";
      announce([`The data of ${name} is restored.`, undo, ...failures, withLocalTimes(Warnings.replace(plan.Warnings, ""))].join(" "), failures.length ? "bad" : "note");
    };
    const children = (
      <>
        <p>The application stops until this is done, and its code does not change. Its current data is backed up first, so you can undo this. Once it has started, the restore continues even if you close this dialog.</p>
        <PlanDetails plan={{ Output: steps.join("\n"), Warnings: withLocalTimes(plan.Warnings) }} />
      </>
    );
    showForm(`Restore the data of ${name}?`, { namespace, confirm: "Restore", danger: true, whileRunning: "close", run, children });
  };
  const initial = () => ({ time: inputTime(lastBackupNs ? Math.ceil(lastBackupNs / 1e9) * 1000 : Date.now()) });
  return (
    <div>
      <Action form="application-restore" label="Restore data" needs="submit-job" namespace={namespace} ask={`Restore the data of ${name}`} confirm="Review" initial={initial} run={review}>
        {({ time }) => <Field label="Time to restore to" type="time" value={time} required hint="Times are local. Each volume returns to its last backup before this time." />}
      </Action>
    </div>
  );
}
