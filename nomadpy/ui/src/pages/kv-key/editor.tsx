/** The form that creates or changes a key. It saves only if nobody else has changed the key. */
import { useSignal } from "@preact/signals";
import { announce } from "../../components/announce.tsx";
import { Field } from "../../components/field.tsx";
import { type Entry, textOf, transactionOf, withText } from "../../api/kv-entry.ts";
import { ConflictError, transact } from "../kv/write.ts";
import "./key.css";

interface EditorProps {
  namespace: string;
  /** A ModifyIndex of 0 creates the key. */
  entry: Entry;
  saved: (key: string) => void;
  cancel: () => void;
}

export function Editor({ namespace, entry, saved, cancel }: EditorProps) {
  const key = useSignal(entry.Key);
  const text = useSignal(textOf(entry) ?? "");
  const busy = useSignal(false);
  const failure = useSignal("");
  const isNew = entry.ModifyIndex === 0;
  const save = async () => {
    const name = isNew ? key.value.trim().replace(/^\/+/, "") : entry.Key;
    busy.value = true;
    try {
      await transact(namespace, transactionOf("cas", { ...withText(entry, text.value), Key: name }));
      announce(`Saved ${name}`);
      saved(name);
    } catch (cause) {
      const advice = isNew ? "This key already exists." : `${(cause as Error).message} Cancel to see its current value.`;
      failure.value = `Not saved: ${cause instanceof ConflictError ? advice : (cause as Error).message}`;
    } finally {
      busy.value = false;
    }
  };
  return (
    <form
      class="box form kv-editor"
      onSubmit={(event) => {
        event.preventDefault();
        void save();
      }}
    >
      {isNew && <Field label="Key" value={key} required hint="Use / to separate folders." />}
      <Field label="Value" value={text} rows={14} />
      {failure.value && (
        <p class="failure" role="alert">
          {failure.value}
        </p>
      )}
      <div class="buttons">
        <button type="submit" class="primary" disabled={busy.value}>
          Save
        </button>
        <button type="button" onClick={cancel}>
          Cancel
        </button>
      </div>
    </form>
  );
}
