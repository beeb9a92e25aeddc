/** Usage history from /v1/usage, which the clients record. */
import { useMemo } from "preact/hooks";
import { withQuery } from "./client.ts";
import { useEvery } from "./every.ts";
import { type Live, useLive } from "./live.ts";

const EVERY_MS = 15_000;
const MIN_POINTS = 8;

export type Values = (number | null)[];

export interface Unreachable {
  NodeID: string;
  NodeName: string;
}

export interface UsageSeries {
  Namespace?: string;
  JobID?: string;
  Service?: string;
  AllocID?: string;
  NodeID?: string;
  Metrics: Record<string, Values>;
}

export interface UsageHistory {
  StepSeconds: number;
  Timestamps: number[];
  Series: UsageSeries[];
  Unreachable: Unreachable[];
}

/** A query with null fetches nothing. A list becomes a repeated parameter. */
export function useUsage(query: Record<string, string | number | readonly string[]> | null): Live<UsageHistory> {
  const url = Object.entries(query ?? {}).reduce(
    (url, [name, value]) => [value].flat().reduce<string>((url, one) => withQuery(url, { [name]: one }), url),
    "/v1/usage",
  );
  const live = useLive<UsageHistory>(query && url, []);
  useEvery(live, EVERY_MS);
  return { ...live, data: useMemo(() => live.data && fromFirstSample(live.data), [live.data]) };
}

/** Drop the time before the first sample, so that a short history fills its chart. */
function fromFirstSample(history: UsageHistory): UsageHistory {
  const columns = history.Series.flatMap((series) => Object.values(series.Metrics));
  const first = history.Timestamps.findIndex((_, at) => columns.some((values) => values[at] !== null));
  const start = Math.max(0, Math.min(first, history.Timestamps.length - MIN_POINTS));
  const cut = (metrics: UsageSeries["Metrics"]) => Object.fromEntries(Object.entries(metrics).map(([name, values]) => [name, values.slice(start)]));
  return {
    ...history,
    Timestamps: history.Timestamps.slice(start),
    Series: history.Series.map((series) => ({ ...series, Metrics: cut(series.Metrics) })),
  };
}

/** Add up a metric across series. A point is null if no series has data for it. */
export function total(history: UsageHistory, metric: string): Values {
  return history.Timestamps.map((_, at) =>
    history.Series.reduce<number | null>((sum, series) => {
      const value = series.Metrics[metric]?.[at] ?? null;
      return value === null ? sum : (sum ?? 0) + value;
    }, null),
  );
}

/** The newest value. The interval in progress may not have one yet. */
export const latest = (values: Values): number | undefined => values.slice(-2).findLast((value) => value !== null) ?? undefined;
