/** Reduce ingress usage history to an application's current rates. Pure. */
import type { UsageHistory } from "../../api/usage.ts";
import type { Tone } from "../../status.ts";

export const METRICS = ["IngressRequests", "IngressErrors"];
export const WINDOW_S = 300;
/** The ratios at which the servers raise an alert. */
const [WARNING, CRITICAL] = [0.05, 0.5];

export interface Rates {
  requests: number;
  requestsPerS: number;
  errorRatio: number;
  tone: Tone;
  /** Requests per interval, over the whole history. */
  trend: number[];
}

/** The rates in the last WINDOW_S, or since the services' first sample if that is later. */
export function ratesOf(history: UsageHistory, services: readonly string[], nowS: number): Rates {
  const series = history.Series.filter(({ Service }) => services.includes(Service ?? ""));
  const [requests = [], errors = []] = METRICS.map((metric) => history.Timestamps.map((_, at) => sum(series.map(({ Metrics }) => Metrics[metric]?.[at] ?? 0))));
  const first = history.Timestamps.findIndex((startS, at) => startS >= nowS - WINDOW_S && sum(requests.slice(0, at + 1)) > 0);
  const [count, failed] = first < 0 ? [0, 0] : [sum(requests.slice(first)), sum(errors.slice(first))];
  const seconds = Math.max(history.StepSeconds, nowS - (history.Timestamps[first] ?? nowS));
  const errorRatio = failed ? failed / Math.max(count, failed) : 0;
  const isComplete = count > 0 && !history.Unreachable.length;
  const tone = errorRatio >= CRITICAL ? "bad" : errorRatio >= WARNING ? "warning" : isComplete ? "good" : "unknown";
  // The last interval is still in progress, so it would look like a drop.
  return { requests: count, requestsPerS: count / seconds, errorRatio, tone, trend: requests.slice(0, -1) };
}

const sum = (values: number[]) => values.reduce((total, value) => total + value, 0);
