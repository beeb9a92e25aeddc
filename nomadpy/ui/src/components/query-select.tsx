/** A drop-down filter whose value is kept in a query parameter. */
import { currentQuery, setQuery } from "../router.ts";

interface SelectProps {
  label: string;
  /** The query parameter. */
  name: string;
  /** The label of the option that turns the filter off. */
  all: string;
  values: Iterable<string>;
}

export const selected = (name: string): string => currentQuery.value.get(name) ?? "";

/** It is hidden if there is nothing to choose between. */
export function QuerySelect({ label, name, all, values }: SelectProps) {
  const options = [...new Set([...values, selected(name)])].filter(Boolean).sort();
  if (options.length < 2 && !selected(name)) return null;
  return (
    <select aria-label={label} value={selected(name)} onChange={(event) => setQuery({ [name]: event.currentTarget.value, page: "" })}>
      <option value="">{all}</option>
      {options.map((one) => (
        <option key={one} value={one}>
          {one}
        </option>
      ))}
    </select>
  );
}
