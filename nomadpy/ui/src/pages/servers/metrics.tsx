/** Metrics of the agent that serves the UI. Key metrics are charted by default, and others on demand. */
import { useSignal } from "@preact/signals";
import { useEffect } from "preact/hooks";
import { useLive } from "../../api/live.ts";
import { Chart } from "../../components/chart.tsx";
import { Box } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { Table } from "../../components/table.tsx";
import { bytes } from "../../format.ts";
import { useEvery } from "../../api/every.ts";
import { type Figure, figuresOf, grown, type Metrics as Answer, type Series } from "./series.ts";

/** The agent measures every 10 seconds. */
const EVERY_MS = 5000;
const KEPT = 60;
const FIRST: [string, string][] = [
  ["nomad.nomad.broker.total_ready", "Evaluations waiting for a worker"],
  ["nomad.nomad.plan.queue_depth", "Plans waiting for the leader"],
  ["nomad.nomad.blocked_evals.total_blocked", "Blocked evaluations"],
  ["nomad.nomad.heartbeat.active", "Nodes sending heartbeats"],
  ["nomad.process.resident_bytes", "Agent memory"],
  ["nomad.client.allocations.running", "Running allocations"],
];

const number = (value: number): string => value.toLocaleString("en", { maximumFractionDigits: 2 });
const showAs = (name: string): ((value: number) => string) => (/bytes|memory\.(rss|usage|total|used|free)/.test(name) ? bytes : number);

export function Metrics() {
  const live = useLive<Answer>("/v1/metrics", []);
  useEvery(live, EVERY_MS);
  const series = useSignal<Series>({ times: [], values: {} });
  const more = useSignal<string[]>([]);
  const figures = live.data ? figuresOf(live.data) : [];
  useEffect(() => {
    if (!live.data) return;
    // "2026-12-18 20:15:50 +0000 UTC"
    const time = Date.parse(live.data.Timestamp.slice(0, 19).replace(" ", "T") + "Z") / 1000;
    series.value = grown(series.peek(), figures, time, KEPT);
  }, [live.data]);
  const { times, values } = series.value;
  const charts = [
    ...FIRST.map(([name, title]) => [figures.find((one) => one.name === name), title] as const),
    ...more.value.map((key) => [figures.find((one) => one.key === key), ""] as const),
  ];
  return (
    <Loaded live={live}>
      {() => (
        <>
          <div class="columns">
            {charts.map(
              ([one, title]) =>
                one && <Chart spanS={300} key={one.key} title={title || one.key} times={times} values={values[one.key] ?? []} show={showAs(one.name)} />,
            )}
          </div>
          <Box title="All metrics for this agent">
            <Figures figures={figures} shown={more.value} show={(keys) => (more.value = keys)} />
            <p class="hint after">
              Charts collect data only while this page is open. For history, have Prometheus scrape <code>/v1/metrics?format=prometheus</code> on every agent.
            </p>
          </Box>
        </>
      )}
    </Loaded>
  );
}

interface FiguresProps {
  figures: Figure[];
  shown: string[];
  show: (keys: string[]) => void;
}

function Figures({ figures, shown, show }: FiguresProps) {
  return (
    <Table
      what="figure"
      rows={figures}
      rowKey={(one) => one.key}
      text={(one) => one.key}
      pageRows={25}
      order="Name"
      columns={[
        { title: "Name", cell: (one) => <code class="wrap">{one.key}</code>, sort: (one) => one.key },
        { title: "Value", cell: (one) => showAs(one.name)(one.value), sort: (one) => one.value, right: true },
        {
          title: "Chart",
          silent: true,
          right: true,
          cell: (one) => (
            <button
              type="button"
              aria-pressed={shown.includes(one.key)}
              aria-label={`Chart of ${one.key}`}
              onClick={() => show(shown.includes(one.key) ? shown.filter((key) => key !== one.key) : [...shown, one.key])}
            >
              Chart
            </button>
          ),
        },
      ]}
    />
  );
}
