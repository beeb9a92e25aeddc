/** CPU and memory charts of a job, allocation or node, with a selectable period. */
import { useMemo } from "preact/hooks";
import { total, type UsageSeries, useUsage } from "../api/usage.ts";
import { bytes, megahertz, plural } from "../format.ts";
import { currentQuery, setQuery } from "../router.ts";
import { Chart, type Marker } from "./chart.tsx";
import { MissingNodes } from "./missing-nodes.tsx";
import { Box, Segments } from "./page.tsx";
import { Loaded } from "./states.tsx";

export const PERIODS = ["10m", "1h", "24h", "7d"].map((period) => [period, period] as const);
const METRICS = ["CPUMHz", "CPUReservedMHz", "MemoryBytes", "MemoryReservedBytes", "Restarts", "OOMKills"];

interface UsageProps {
  /** The parameters of /v1/usage that select the series. */
  query: Record<string, string>;
  only?: (series: UsageSeries) => boolean;
  markers?: readonly Marker[];
}

export function UsageCharts({ query, only, markers }: UsageProps) {
  const since = currentQuery.value.get("usage") ?? "1h";
  const live = useUsage({ ...query, since, metric: METRICS });
  const sums = useMemo(() => {
    const history = live.data && { ...live.data, Series: live.data.Series.filter(only ?? Boolean) };
    return METRICS.map((metric) => (history ? total(history, metric) : []));
  }, [live.data]);
  const [cpu = [], cpuReserved, memory = [], memoryReserved, restarts = [], kills = []] = sums;
  const count = (values: (number | null)[]) => Math.round(values.reduce<number>((sum, value) => sum + (value ?? 0), 0));
  return (
    <Box title="Usage" tools={<Segments label="Period" options={PERIODS} value={since} choose={(usage) => setQuery({ usage })} />}>
      <Loaded live={live}>
        {(history) => (
          <>
            <MissingNodes nodes={history.Unreachable} />
            {cpu.some((value) => value !== null) ? (
              <div class="columns">
                <Chart title="CPU" times={history.Timestamps} values={cpu} reserved={cpuReserved} markers={markers} show={megahertz} />
                <Chart title="Memory" times={history.Timestamps} values={memory} reserved={memoryReserved} markers={markers} show={bytes} />
              </div>
            ) : (
              <p class="quiet">No usage was recorded in this period. Clients take a sample every 15 seconds.</p>
            )}
            <p class="hint">
              {plural(count(restarts), "restart")} and {plural(count(kills), "OOM kill")} in this period.
              {markers?.length ? " Vertical lines mark deployments." : ""}
            </p>
          </>
        )}
      </Loaded>
    </Box>
  );
}
