/** Compute the time until a deadline. Pure. */

/** The seconds until an API timestamp, or undefined for the zero time, which means never. */
export function remaining(time: string, nowMs: number): number | undefined {
  const at = Date.parse(time);
  return Number.isNaN(at) || at < 0 ? undefined : (at - nowMs) / 1000;
}
