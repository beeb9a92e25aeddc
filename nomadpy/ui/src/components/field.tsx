/** Form inputs. */
import type { ComponentChildren } from "preact";
import { useLive } from "../api/live.ts";
import { allows, type Need, namespacesFor } from "../permissions.ts";
import { EVERY } from "../session.ts";

/** A signal, or one of a form's fields. */
export interface Bound<T> {
  value: T;
}

interface FieldProps {
  label: string;
  value: Bound<string>;
  hint?: ComponentChildren;
  type?: "text" | "number" | "password" | "time";
  /** If set, the input is multiline. */
  rows?: number;
  required?: boolean;
  pattern?: string;
  /** For a number, which is whole and not negative by default. */
  min?: number;
  step?: "any";
}

/** Preact's types accept a union of attribute sets, but not a union of values for `type`. */
const INPUT_TYPES = { text: { type: "text" }, number: { type: "number" }, password: { type: "password" }, time: { type: "datetime-local" } } as const;

const NOT_BLANK = ".*\\S.*";

export function Field({ label, value, hint, type = "text", rows, required, pattern, min = 0, step }: FieldProps) {
  const onInput = (event: { currentTarget: { value: string } }) => (value.value = event.currentTarget.value);
  return (
    <label>
      <span>{label}</span>
      {rows ? (
        <textarea rows={rows} value={value.value} required={required} spellcheck={false} onInput={onInput} />
      ) : (
        <input {...INPUT_TYPES[type]} min={type === "number" ? min : undefined} step={step ?? 1} value={value.value} required={required} pattern={pattern ?? (required ? NOT_BLANK : undefined)} onInput={onInput} />
      )}
      {hint && <small class="hint">{hint}</small>}
    </label>
  );
}

interface ChoiceProps {
  label: string;
  value: Bound<string>;
  /** Value and label of each. */
  options: (readonly [string, string])[];
}

export function Choice({ label, value, options }: ChoiceProps) {
  return (
    <label>
      <span>{label}</span>
      <select value={value.value} onChange={(event) => (value.value = event.currentTarget.value)}>
        {options.map(([one, text]) => (
          <option key={one} value={one}>
            {text}
          </option>
        ))}
      </select>
    </label>
  );
}

/** The namespace of a new object, among those where the token can create it. canBeCluster: a management token can also choose all of them. */
export function NamespaceChoice({ value, needs, canBeCluster }: { value: Bound<string>; needs: Need; canBeCluster?: boolean }) {
  const names = new Set([...(canBeCluster && allows("management") ? [EVERY] : []), ...namespacesFor(needs), value.value]);
  return <Choice label="Namespace" value={value} options={[...names].map((name) => [name, name === EVERY ? "The whole cluster" : name])} />;
}

export function Checkbox({ label, value }: { label: string; value: Bound<boolean> }) {
  return (
    <label>
      <input type="checkbox" checked={value.value} onChange={(event) => (value.value = event.currentTarget.checked)} /> {label}
    </label>
  );
}

export function FileField({ label, value, hint, multiple, required }: Pick<FieldProps, "label" | "hint" | "required"> & { value: Bound<File[]>; multiple?: boolean }) {
  return (
    <label>
      <span>{label}</span>
      <input type="file" multiple={multiple} required={required} onChange={(event) => (value.value = [...(event.currentTarget.files ?? [])])} />
      {hint && <small class="hint">{hint}</small>}
    </label>
  );
}

/** Any number of the names that a route lists. */
export function Several({ label, value, url }: { label: string; value: Bound<string[]>; url: string }) {
  const { data, error } = useLive<{ Name: string }[]>(url, []);
  const options = (data ?? []).map(({ Name }) => Name);
  if (error) return <p class="failure">Cannot list the {label.toLowerCase()}: {error.message}</p>;
  if (!data) return <p class="quiet loading">Loading…</p>;
  if (!options.length) return <p class="hint">There are no {label.toLowerCase()} yet.</p>;
  return (
    <fieldset>
      <legend>{label}</legend>
      {options.map((name) => (
        <label key={name}>
          <input
            type="checkbox"
            checked={value.value.includes(name)}
            onChange={(event) =>
              (value.value = event.currentTarget.checked ? [...value.value, name] : value.value.filter((one) => one !== name))
            }
          />{" "}
          {name}
        </label>
      ))}
    </fieldset>
  );
}
