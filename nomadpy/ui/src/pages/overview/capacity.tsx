/** The cluster's capacity, how much of it is reserved, and how much tasks actually use. */
import { useLive } from "../../api/live.ts";
import { latest, total, useUsage, type Values } from "../../api/usage.ts";
import { Bar, Sparkline } from "../../components/figures.tsx";
import { MissingNodes } from "../../components/missing-nodes.tsx";
import { Box } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { bytes, megahertz, percent } from "../../format.ts";
import { BASE } from "../../router.ts";

const MIB = 2 ** 20;

interface Capacity {
  CPU: number;
  CPUAllocated: number;
  MemoryMB: number;
  MemoryAllocatedMB: number;
}

export function CapacityBox() {
  const live = useLive<Capacity>("/v1/operator/capacity", ["Node", "Allocation"]);
  const usage = useUsage(live.data ? { by: "namespace", namespace: "*", since: "30m", points: 60, metric: ["CPUMHz", "MemoryBytes"] } : null);
  const used = (metric: string) => (usage.data ? total(usage.data, metric) : []);
  // "Needs attention" already reports that the token cannot read nodes.
  if (live.error?.status === 403) return null;
  return (
    <Box title="Capacity and usage" tools={<a href={`${BASE}/waste`}>Find waste</a>}>
      <Loaded live={live}>
        {(capacity) => (
          <>
            {usage.error && <p class="stale">Usage is unavailable: {usage.error.message}</p>}
            <MissingNodes nodes={usage.data?.Unreachable ?? []} />
            <Resource name="CPU" used={used("CPUMHz")} reserved={capacity.CPUAllocated} capacity={capacity.CPU} show={megahertz} />
            <Resource name="Memory" used={used("MemoryBytes")} reserved={capacity.MemoryAllocatedMB * MIB} capacity={capacity.MemoryMB * MIB} show={bytes} />
          </>
        )}
      </Loaded>
    </Box>
  );
}

interface ResourceProps {
  name: string;
  used: Values;
  reserved: number;
  capacity: number;
  show: (amount: number) => string;
}

function Resource({ name, used, reserved, capacity, show }: ResourceProps) {
  const current = latest(used);
  return (
    <div class="meter">
      <div class="meter-text">
        <b>{name}</b>
        <span>
          {current !== undefined && (
            <>
              <b>{show(current)}</b> used,{" "}
            </>
          )}
          <b>{show(reserved)}</b> reserved ({percent(reserved / capacity)} of {show(capacity)})
        </span>
      </div>
      <Bar part={(current ?? 0) / capacity} reserved={reserved / capacity} warnWhenFull />
      {current !== undefined && <Sparkline large values={used} />}
    </div>
  );
}
