/** Build expressions for the API's `filter` parameter. Pure. */

/** The parent ID prefix of a framework's tasks. That parent is not a job, so no page lists them. */
export const FRAMEWORK = "framework/";

/** The job metadata that holds the name of its stack. */
export const STACK_KEY = "nomadpy_stack";

/** The job metadata that marks a database of `nomadpy postgres`. */
export const DATABASE_KEY = "nomadpy_postgres";

/** Top-level jobs. A periodic job can have thousands of children, which are listed on its own page. */
export const NO_RUNS = `ParentID == "" or ParentID matches "^${FRAMEWORK}"`;

const quote = (text: string): string => `"${text.replace(/[\\"]/g, "\\$&")}"`;

/** Match rows with all of these values. A list matches any of its items, and "" and [] match everything. */
export function where(wanted: Record<string, string | readonly string[]>): string {
  return Object.entries(wanted)
    .map(([name, values]) => [name, typeof values === "string" ? [values] : values] as const)
    .map(([name, values]) => [name, values.filter(Boolean)] as const)
    .filter(([, values]) => values.length)
    .map(([name, values]) => values.map((value) => `${name} == ${quote(value)}`))
    .map((parts) => (parts.length > 1 ? `(${parts.join(" or ")})` : parts[0]))
    .join(" and ");
}
