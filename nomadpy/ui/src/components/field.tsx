/** Form inputs that are bound to a signal. */
import type { Signal } from "@preact/signals";
import type { ComponentChildren } from "preact";

interface FieldProps {
  label: string;
  value: Signal<string>;
  hint?: ComponentChildren;
  type?: "text" | "number" | "password";
  /** If set, the input is multiline. */
  rows?: number;
  required?: boolean;
  disabled?: boolean;
  pattern?: string;
}

/** Preact's types accept a union of attribute sets, but not a union of values for `type`. */
const INPUT_TYPES = { text: { type: "text" }, number: { type: "number" }, password: { type: "password" } } as const;

export function Field({ label, value, hint, type = "text", rows, required, disabled, pattern }: FieldProps) {
  const onInput = (event: { currentTarget: { value: string } }) => (value.value = event.currentTarget.value);
  return (
    <label>
      <span>{label}</span>
      {rows ? (
        <textarea rows={rows} value={value.value} required={required} disabled={disabled} spellcheck={false} onInput={onInput} />
      ) : (
        <input {...INPUT_TYPES[type]} min={0} step="any" value={value.value} required={required} disabled={disabled} pattern={pattern} onInput={onInput} />
      )}
      {hint && <small class="hint">{hint}</small>}
    </label>
  );
}

interface ChoiceProps {
  label: string;
  value: Signal<string>;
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

/** Any number of names. */
export function Several({ label, value, options }: { label: string; value: Signal<string[]>; options: string[] }) {
  if (!options.length) return null;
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
