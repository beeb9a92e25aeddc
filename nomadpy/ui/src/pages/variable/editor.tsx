/** The variable editor. It saves with check-and-set, so concurrent changes are never overwritten. */
import { useSignal } from "@preact/signals";
import { useEffect } from "preact/hooks";
import { ApiError, path, put, withQuery } from "../../api/client.ts";
import { type Item, itemsOf, toSave } from "./items.ts";
import "./variable.css";

export interface Variable {
  Namespace: string;
  Path: string;
  /** 0 for one that does not exist yet. */
  ModifyIndex: number;
  ModifyTime: number;
  Items?: Record<string, string>;
  Lock?: unknown;
}

interface EditorProps {
  variable: Variable;
  saved: () => void;
  cancel: () => void;
  /** Discard edits and reload. */
  readAgain?: () => Promise<unknown>;
}

export function Editor({ variable, saved, cancel, readAgain }: EditorProps) {
  const rows = useSignal<Item[]>([]);
  const failure = useSignal("");
  const conflict = useSignal(false);
  const busy = useSignal(false);
  useEffect(() => {
    const items = itemsOf(variable.Items ?? {});
    rows.value = items.length ? items : [{ row: 0, key: "", value: "" }];
    [failure.value, conflict.value] = ["", false];
  }, [variable.ModifyIndex, variable.Items]);
  const change = (row: number, more: Partial<Item>) => {
    rows.value = rows.value.map((one) => (one.row === row ? { ...one, ...more } : one));
  };
  const save = async () => {
    const found = toSave(rows.value);
    if ("fault" in found) {
      failure.value = found.fault;
      return;
    }
    busy.value = true;
    [failure.value, conflict.value] = ["", false];
    const url = withQuery(path`/v1/var/${variable.Path}`, { namespace: variable.Namespace, cas: variable.ModifyIndex });
    try {
      await put(url, { Items: found.items });
      saved();
    } catch (cause) {
      conflict.value = cause instanceof ApiError && cause.status === 409;
      // A conflict's response body is the current variable, including its secrets.
      failure.value = conflict.value ? "" : cause instanceof Error ? cause.message : String(cause);
    } finally {
      busy.value = false;
    }
  };
  return (
    <form
      class="box variable-editor"
      onSubmit={(event) => {
        event.preventDefault();
        void save();
      }}
    >
      {rows.value.map((one) => (
        <div key={one.row} class="item-editor">
          <input aria-label="Key" placeholder="Key" value={one.key} onInput={(event) => change(one.row, { key: event.currentTarget.value })} />
          <textarea
            aria-label={`Value of ${one.key || "the new item"}`}
            placeholder="Value"
            rows={Math.min(12, one.value.split("\n").length)}
            spellcheck={false}
            value={one.value}
            onInput={(event) => change(one.row, { value: event.currentTarget.value })}
          />
          <button
            type="button"
            aria-label={`Remove ${one.key || "this item"}`}
            onClick={() => (rows.value = rows.value.filter((other) => other !== one))}
          >
            Remove
          </button>
        </div>
      ))}
      <div>
        <button
          type="button"
          onClick={() => (rows.value = [...rows.value, { row: Math.max(0, ...rows.value.map((one) => one.row)) + 1, key: "", value: "" }])}
        >
          Add item
        </button>
      </div>
      {failure.value && (
        <p class="failure" role="alert">
          {failure.value}
        </p>
      )}
      {conflict.value && (
        <p class="failure" role="alert">
          {variable.ModifyIndex
            ? "Not saved: someone changed or locked this variable after you opened it."
            : "Not saved: a variable with this path already exists."}{" "}
          {readAgain && (
            <button type="button" class="link" onClick={() => void readAgain()}>
              Discard changes and reload
            </button>
          )}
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
