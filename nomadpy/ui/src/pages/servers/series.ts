/** Turn /v1/metrics readings into time series. Pure. */
export interface Metric {
  Name: string;
  Labels: Record<string, string> | null;
  /** For gauges. */
  Value?: number;
  /** For counters and samples, over the last interval. */
  Mean?: number;
  Rate?: number;
}

export interface Metrics {
  Timestamp: string;
  Gauges: Metric[] | null;
  Counters: Metric[] | null;
  Samples: Metric[] | null;
}

export interface Figure {
  key: string;
  name: string;
  labels: string;
  value: number;
}

/** Labels that every series of an agent has, and that therefore distinguish nothing. */
const COMMON = new Set(["host", "datacenter", "node_class", "node_id", "node_pool", "node_scheduling_eligibility", "node_status"]);

export function figuresOf(metrics: Metrics): Figure[] {
  const all: [Metric, number][] = [
    ...(metrics.Gauges ?? []).map((one): [Metric, number] => [one, one.Value ?? 0]),
    ...(metrics.Counters ?? []).map((one): [Metric, number] => [one, one.Rate ?? 0]),
    ...(metrics.Samples ?? []).map((one): [Metric, number] => [one, one.Mean ?? 0]),
  ];
  return all.map(([one, value]) => {
    const labels = Object.entries(one.Labels ?? {}).filter(([name]) => !COMMON.has(name));
    const text = labels.map(([name, said]) => `${name}=${said}`).join(" ");
    return { key: `${one.Name} ${text}`, name: one.Name, labels: text, value };
  });
}

export interface Series {
  times: number[];
  /** By key. A missing value is a gap. */
  values: Record<string, (number | null)[]>;
}

/** Append a reading. A series starts when it is first selected. */
export function grown(series: Series, figures: readonly Figure[], timeS: number, most: number): Series {
  if (series.times.at(-1) === timeS) return series;
  const now = new Map(figures.map((one) => [one.key, one.value]));
  const keys = new Set([...Object.keys(series.values), ...now.keys()]);
  const values: Series["values"] = {};
  for (const key of keys) {
    const before = series.values[key] ?? series.times.map(() => null);
    values[key] = [...before, now.get(key) ?? null].slice(-most);
  }
  return { times: [...series.times, timeS].slice(-most), values };
}
