/** The fields for a variable's items. */
import { path, withQuery } from "../../api/client.ts";
import type { Bound } from "../../components/field.tsx";
import { type Item, type Rows, withBlankRow } from "./items.ts";
import "./variable.css";

export const variableUrl = (name: string, namespace: string, cas?: number): string => withQuery(path`/v1/var/${name}`, { namespace, cas });

export function ItemFields({ rows }: { rows: Bound<Rows> }) {
  const change = (id: string, changes: Partial<Item>) => (rows.value = { ...rows.value, [id]: { ...rows.value[id]!, ...changes } });
  const remove = (id: string) => (rows.value = Object.fromEntries(Object.entries(rows.value).filter(([other]) => other !== id)));
  return (
    <>
      {Object.entries(rows.value).map(([id, { key, value }]) => (
        <div key={id} class="item-editor">
          <input aria-label="Key" placeholder="Key" value={key} onInput={(event) => change(id, { key: event.currentTarget.value })} />
          <textarea
            aria-label={`Value of ${key || "the new item"}`}
            placeholder="Value"
            rows={Math.min(12, value.split("\n").length)}
            spellcheck={false}
            value={value}
            onInput={(event) => change(id, { value: event.currentTarget.value })}
          />
          <button type="button" aria-label={`Remove ${key || "this item"}`} onClick={() => remove(id)}>
            Remove
          </button>
        </div>
      ))}
      <div>
        <button type="button" onClick={() => (rows.value = withBlankRow(rows.value))}>
          Add item
        </button>
      </div>
    </>
  );
}
