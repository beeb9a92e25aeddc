/** A node's resource usage, sampled while the page is open. */
import { useSignal } from "@preact/signals";
import { useEffect } from "preact/hooks";
import { get, withQuery } from "../../api/client.ts";
import type { Node } from "../../api/cluster-types.ts";
import { Chart } from "../../components/chart.tsx";
import { bytes, megahertz } from "../../format.ts";

const EVERY_MS = 2000;
const KEPT = 150;

interface Stats {
  CPU: { TotalTicks: number }[] | null;
  Memory: { Total: number; Used: number } | null;
}

type Series = [times: number[], cpu: number[], memory: number[]];

export function NodeUsage({ node }: { node: Node }) {
  const series = useSignal<Series>([[], [], []]);
  const total = useSignal(0);
  const failure = useSignal("");
  useEffect(() => {
    const control = new AbortController();
    const measure = async () => {
      if (document.hidden) return;
      try {
        const stats = await get<Stats>(withQuery("/v1/client/stats", { node_id: node.ID }), { signal: control.signal });
        const cpu = (stats.CPU ?? []).reduce((sum, core) => sum + core.TotalTicks, 0);
        const [times, mhz, used] = series.value;
        series.value = [
          [...times, Date.now() / 1000].slice(-KEPT),
          [...mhz, cpu].slice(-KEPT),
          [...used, stats.Memory?.Used ?? 0].slice(-KEPT),
        ];
        total.value = stats.Memory?.Total ?? 0;
        failure.value = "";
      } catch (cause) {
        if (!control.signal.aborted) failure.value = cause instanceof Error ? cause.message : String(cause);
      }
    };
    void measure();
    const timer = setInterval(() => void measure(), EVERY_MS);
    return () => {
      clearInterval(timer);
      control.abort();
    };
  }, [node.ID]);
  const [times, cpu, memory] = series.value;
  if (failure.value && !times.length) return <p class="hint">Usage data is unavailable: {failure.value}.</p>;
  return (
    <div class="columns">
      <Chart title="CPU" times={times} values={cpu} limit={node.NodeResources.Cpu.CpuShares} limitWord="" show={megahertz} />
      <Chart title="Memory" times={times} values={memory} limit={total.value} limitWord="" show={bytes} />
    </div>
  );
}
