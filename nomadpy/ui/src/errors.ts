/** Turn errors into text for people. The API keeps Nomad's wording, which programs depend on. Pure. */

const TYPES: [RegExp, string][] = [
  [/^u?int/, "a whole number"],
  [/^float/, "a number"],
  [/^string$/, "a string"],
  [/^bool$/, "true or false"],
  [/^\[\]/, "a list"],
  [/Duration$/, "a duration"],
];

const typeName = (goType: string): string => TYPES.find(([pattern]) => pattern.test(goType))?.[1] ?? "an object";

export function explain(cause: unknown): string {
  const text = (cause instanceof Error ? cause.message : String(cause))
    .replace(/^.*cannot unmarshal .*? into Go struct field \w*\.(\S+) of type (\S+).*$/s, (_all, field, type) => `${field} must be ${typeName(type)}.`)
    .replace(/^([\w -]+ \d+ invalid: )?\d+ errors? occurred:\s*\* /, "")
    .replace(/\n\s*\* /g, "\n")
    .replaceAll("<nil>: ", "")
    .trim();
  return text.replace(/^[a-z](?=[a-z]* )/, (letter) => letter.toUpperCase());
}
