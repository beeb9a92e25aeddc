/** A line chart of a metric's recent values, with the latest value above it. */
import { useEffect, useRef } from "preact/hooks";
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";

const SHOWN_S = 300;

interface ChartProps {
  title: string;
  times: number[];
  values: (number | null)[];
  /** The upper limit and its label, such as "reserved". Without it, only the latest value is shown. */
  limit?: number;
  limitWord?: string;
  show: (value: number) => string;
}

export function Chart({ title, times, values, limit, limitWord = "reserved", show }: ChartProps) {
  const place = useRef<HTMLDivElement>(null);
  const chart = useRef<uPlot>();
  useEffect(() => {
    const element = place.current!;
    const color = (name: string) => () => getComputedStyle(element).getPropertyValue(name);
    const axis = { stroke: color("--chart-text"), grid: { stroke: color("--chart-line"), width: 1 }, ticks: { show: false } };
    chart.current = new uPlot(
      {
        width: element.clientWidth || 300,
        height: 130,
        legend: { show: false },
        cursor: { show: false },
        scales: {
          x: { range: (_, __, last) => [(last ?? 0) - SHOWN_S, last ?? 0] },
          y: { range: (_, __, most) => [0, Math.max(most * 1.15, 1)] },
        },
        axes: [
          { ...axis, size: 24, values: (_, splits) => splits.map((at) => new Date(at * 1000).toLocaleTimeString()), space: 90 },
          { ...axis, size: 62, values: (_, splits) => splits.map(show) },
        ],
        series: [{}, { stroke: color("--chart-stroke"), fill: color("--chart-fill"), width: 1.5, points: { show: false } }],
      },
      [[], []],
      element,
    );
    const sized = new ResizeObserver(() => chart.current?.setSize({ width: element.clientWidth, height: 130 }));
    sized.observe(element);
    return () => {
      sized.disconnect();
      chart.current?.destroy();
    };
  }, []);
  useEffect(() => chart.current?.setData([times, values]), [times, values]);
  const last = values.at(-1) ?? undefined;
  return (
    <figure class="chart">
      <figcaption>
        <b>{title}</b> {last === undefined ? "…" : limit === undefined ? show(last) : `${show(last)} of ${show(limit)} ${limitWord}`}
      </figcaption>
      <div ref={place} aria-hidden="true" />
    </figure>
  );
}
