/** An allocation's CPU and memory usage, sampled while the page is open. */
import { useSignal } from "@preact/signals";
import { useEffect } from "preact/hooks";
import { get, path } from "../../api/client.ts";
import type { Allocation } from "../../api/types.ts";
import { Chart } from "../../components/chart.tsx";
import { bytes, megahertz } from "../../format.ts";

const EVERY_MS = 2000;
const KEPT = 150;

interface Stats {
  ResourceUsage: { MemoryStats: { RSS: number; Usage: number }; CpuStats: { TotalTicks: number } };
  Timestamp: number;
}

type Series = [times: number[], cpu: number[], memory: number[]];

export function Usage({ alloc }: { alloc: Allocation }) {
  const series = useSignal<Series>([[], [], []]);
  const failure = useSignal("");
  useEffect(() => {
    const control = new AbortController();
    const measure = async () => {
      if (document.hidden) return;
      try {
        const stats = await get<Stats>(path`/v1/client/allocation/${alloc.ID}/stats`, { signal: control.signal });
        const { MemoryStats: memory, CpuStats: cpu } = stats.ResourceUsage;
        const [times, mhz, held] = series.value;
        if (times.at(-1) === stats.Timestamp / 1e9) return;
        series.value = [
          [...times, stats.Timestamp / 1e9].slice(-KEPT),
          [...mhz, cpu.TotalTicks].slice(-KEPT),
          [...held, memory.Usage || memory.RSS].slice(-KEPT),
        ];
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
  }, [alloc.ID]);
  if (failure.value && !series.value[0].length) return <p class="hint">Usage data is unavailable: {failure.value}</p>;
  const tasks = Object.values(alloc.AllocatedResources?.Tasks ?? {});
  const [times, cpu, memory] = series.value;
  return (
    <div class="columns">
      <Chart
        title="CPU"
        times={times}
        values={cpu}
        limit={tasks.reduce((sum, task) => sum + task.Cpu.CpuShares, 0)}
        show={megahertz}
      />
      <Chart
        title="Memory"
        times={times}
        values={memory}
        limit={tasks.reduce((sum, task) => sum + task.Memory.MemoryMB, 0) * 2 ** 20}
        show={bytes}
      />
    </div>
  );
}
