/** A line chart of one metric. The caption shows the latest value, or the one under the pointer. */
import { useSignal } from "@preact/signals";
import { useEffect, useRef } from "preact/hooks";
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";
import { latest, type Values } from "../api/usage.ts";
import { bytes } from "../format.ts";
import { placeLabels } from "./marker-labels.ts";

const HEIGHT = 170;
const POWERS_OF_TWO = Array.from({ length: 54 }, (_, exponent) => 2 ** exponent);
const DAY_S = 86_400;
const LABEL_HEIGHT = 13;
const LABEL_GAP = 3;
const PADDING = { top: 17, right: 25 };
/** With markers, there is space for two rows of labels above the plot, and for a label after its last point. */
const MARKED_PADDING = { top: 2 * LABEL_HEIGHT + 2, right: 64 };

export interface Marker {
  /** Unix seconds. */
  time: number;
  label: string;
}

interface ChartProps {
  title: string;
  /** Unix seconds. */
  times: number[];
  values: Values;
  /** Drawn as a dashed line. */
  reserved?: Values;
  markers?: readonly Marker[];
  /** The width of the time axis. By default, it fits the data. */
  spanS?: number;
  show: (value: number) => string;
}

export function Chart({ title, times, values, reserved, markers = [], spanS, show }: ChartProps) {
  const place = useRef<HTMLDivElement>(null);
  const chart = useRef<uPlot>(undefined);
  const marked = useRef(markers);
  const pointed = useSignal<number | null>(null);
  marked.current = markers;
  useEffect(() => {
    const element = place.current!;
    const color = (name: string) => () => getComputedStyle(element).getPropertyValue(name);
    const font = `11px ${getComputedStyle(element).fontFamily}`;
    const axis = { font, stroke: color("--chart-text"), grid: { stroke: color("--chart-line"), width: 1 }, ticks: { show: false } };
    const padding = () => (marked.current.length ? MARKED_PADDING : PADDING);
    const plot = new uPlot(
      {
        width: element.clientWidth || 300,
        height: HEIGHT,
        padding: [() => padding().top, () => padding().right, null, null],
        legend: { show: false },
        cursor: { y: false, drag: { x: false }, points: { show: false } },
        scales: {
          x: spanS ? { range: (_, __, last) => [(last ?? 0) - spanS, last ?? 0] } : {},
          y: { range: (_, __, top) => [0, Math.max(top * 1.15, 1)] },
        },
        axes: [
          { ...axis, size: 24, space: 80, grid: { show: false }, values: (_, splits, __, ___, stepS) => splits.map((at) => clock(at, stepS)) },
          { ...axis, size: 64, space: 36, incrs: show === bytes ? POWERS_OF_TWO : undefined, values: (_, splits) => splits.map(show) },
        ],
        series: [
          {},
          { stroke: color("--chart-stroke"), fill: color("--chart-fill"), width: 2, points: { show: false } },
          { stroke: color("--chart-text"), dash: [4, 4], width: 1, points: { show: false } },
        ],
        hooks: {
          setCursor: [(self) => (pointed.value = self.cursor.idx ?? null)],
          draw: [(self) => drawMarkers(self, marked.current, color("--chart-text")())],
        },
      },
      [[], [], []],
      element,
    );
    chart.current = plot;
    const sized = new ResizeObserver(() => plot.setSize({ width: element.clientWidth, height: HEIGHT }));
    sized.observe(element);
    return () => {
      sized.disconnect();
      plot.destroy();
    };
  }, []);
  useEffect(() => chart.current?.setData([times, values, reserved ?? times.map(() => null)]), [times, values, reserved, markers]);
  const at = pointed.value;
  const [value, limit] = [values, reserved ?? []].map((series) => (at === null ? latest(series) : series[at]) ?? undefined);
  return (
    <figure class="chart">
      <figcaption>
        <b>{title}</b>
        <span>
          {value === undefined ? "no data" : show(value)}
          {limit !== undefined && ` used, ${show(limit)} reserved (dashed)`}
          {at !== null && times[at] !== undefined && ` at ${new Date(times[at] * 1000).toLocaleString()}`}
        </span>
      </figcaption>
      <div ref={place} aria-hidden="true" />
    </figure>
  );
}

function clock(timeS: number, stepS: number): string {
  const date = new Date(timeS * 1000);
  if (stepS >= DAY_S) return date.toLocaleDateString(undefined, { month: "short", day: "numeric" });
  return date.toLocaleTimeString(undefined, { hour: "2-digit", minute: "2-digit", second: stepS < 60 ? "2-digit" : undefined, hourCycle: "h23" });
}

function drawMarkers(plot: uPlot, markers: readonly Marker[], color: string): void {
  const { ctx, bbox } = plot;
  const scale = devicePixelRatio;
  ctx.save();
  ctx.fillStyle = color;
  ctx.font = `600 ${11 * scale}px sans-serif`;
  ctx.textAlign = "left";
  ctx.textBaseline = "top";
  const widthOf = (label: string) => ctx.measureText(label).width + 2 * LABEL_GAP * scale;
  const lines = markers
    .filter(({ time }) => time >= (plot.scales["x"]?.min ?? Infinity))
    .sort((a, b) => a.time - b.time)
    // A marker in the interval that is in progress is past the last point.
    .map(({ time, label }) => ({ x: Math.min(plot.valToPos(time, "x", true), bbox.left + bbox.width), label }));
  for (const { x, label, row } of placeLabels(lines, widthOf)) {
    const top = (row * LABEL_HEIGHT + 1) * scale;
    ctx.fillRect(x - scale, top, scale, bbox.top + bbox.height - top);
    ctx.fillText(label, Math.min(x, ctx.canvas.width - widthOf(label)) + LABEL_GAP * scale, top);
  }
  ctx.restore();
}
