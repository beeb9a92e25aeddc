/** Expressions for the parameter `filter` of lists. Pure. */

/** How the parent of a framework's tasks begins. It is no job, and has no page that would show them. */
export const FRAMEWORK = "framework/";

/** Jobs that no other job has started. Those of a schedule may be thousands, and are shown with it. */
export const NO_RUNS = `ParentID == "" or ParentID matches "^${FRAMEWORK}"`;

const quote = (text: string): string => `"${text.replace(/[\\"]/g, "\\$&")}"`;

/** Rows that have all of these values; a list means any of its values. "" and [] ask for nothing. */
export function where(wanted: Record<string, string | readonly string[]>): string {
  return Object.entries(wanted)
    .map(([name, values]) => [name, typeof values === "string" ? [values] : values] as const)
    .map(([name, values]) => [name, values.filter(Boolean)] as const)
    .filter(([, values]) => values.length)
    .map(([name, values]) => values.map((value) => `${name} == ${quote(value)}`))
    .map((parts) => (parts.length > 1 ? `(${parts.join(" or ")})` : parts[0]))
    .join(" and ");
}
