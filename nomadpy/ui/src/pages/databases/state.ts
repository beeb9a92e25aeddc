/** Combine the two sources of a database's health. Pure. */

export interface Report {
  state: string;
  reason: string;
}

/**
 * The job's health arrives as an event, while a poll of the members may still be waiting for a lost host. Either can be the
 * first to show an outage, so a database is healthy only if both agree. A source is undefined if its last request failed.
 * isOutdated: the poll's details do not reflect the result yet.
 */
export function databaseState(polled: Report | undefined, reported: Report | undefined): Report & { isOutdated: boolean } {
  if (reported && (reported.state === "failing" || polled?.state === "healthy")) return { ...reported, isOutdated: polled?.state !== reported.state };
  if (!polled || polled.state === "healthy") return { state: "unknown", reason: "", isOutdated: !polled };
  return { ...polled, isOutdated: false };
}
