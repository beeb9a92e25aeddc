/** Show times in the browser's time zone. Pure. */

/** The value of a datetime-local input. */
export const inputTime = (ms: number): string => new Date(ms - new Date(ms).getTimezoneOffset() * 60_000).toISOString().slice(0, 19);

export const localTime = (ms: number): string => inputTime(ms).replace("T", " ");

/** Convert the times in a message. The libraries report them in UTC, as the CLI's -to flag accepts them. */
export const withLocalTimes = (text: string): string => text.replace(/(?:-to )?(\d{4}-\d\d-\d\dT[\d:]{8}Z)/g, (_match, time) => localTime(Date.parse(time)));
