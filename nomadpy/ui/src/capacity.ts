/** Compute the resources that allocations reserve, the same way as the scheduler. Pure. */
import type { HeldResources, NodeResources, PlacedAllocation, ReservedResources } from "./api/cluster-types.ts";

/** CPU in MHz, memory and disk in MiB. */
export interface Amount {
  cpu: number;
  memory: number;
  disk: number;
}

const ENDED = new Set(["complete", "failed", "lost"]);

/** Whether it still holds its resources. */
export const holds = (alloc: Pick<PlacedAllocation, "DesiredStatus" | "ClientStatus">): boolean =>
  alloc.DesiredStatus === "run" && !ENDED.has(alloc.ClientStatus);

/** The peak usage of a group's tasks. Prestart, main and poststop tasks do not overlap, but sidecars run alongside them. */
export function amountOf(held: HeldResources | null): Amount {
  const sums = { before: [0, 0], main: [0, 0], after: [0, 0], sidecars: [0, 0] } as Record<string, [number, number]>;
  for (const [name, task] of Object.entries(held?.Tasks ?? {})) {
    const life = held?.TaskLifecycles?.[name];
    const when = !life || life.Hook === "poststart" ? "main" : life.Hook === "poststop" ? "after" : life.Sidecar ? "sidecars" : "before";
    sums[when]![0] += task.Cpu.CpuShares;
    sums[when]![1] += task.Memory.MemoryMB;
  }
  const peak = (at: 0 | 1) => Math.max(sums["before"]![at], sums["main"]![at], sums["after"]![at]) + sums["sidecars"]![at];
  return { cpu: peak(0), memory: peak(1), disk: held?.Shared.DiskMB ?? 0 };
}

export function held(allocs: readonly PlacedAllocation[]): Amount {
  const total = { cpu: 0, memory: 0, disk: 0 };
  for (const alloc of allocs) {
    if (!holds(alloc)) continue;
    const amount = amountOf(alloc.AllocatedResources);
    total.cpu += amount.cpu;
    total.memory += amount.memory;
    total.disk += amount.disk;
  }
  return total;
}

/** Parse the node attribute `unique.outside_load`, such as "cpu=0,memory=6144,disk=0". */
export function outsideLoad(text: string | undefined): Amount {
  const amounts = new URLSearchParams(text?.replaceAll(",", "&"));
  const amount = (name: keyof Amount) => Number(amounts.get(name)) || 0;
  return { cpu: amount("cpu"), memory: amount("memory"), disk: amount("disk") };
}

/** A node's capacity for allocations. */
export function room(has: NodeResources | undefined, keeps: ReservedResources | undefined): Amount {
  return {
    cpu: (has?.Cpu.CpuShares ?? 0) - (keeps?.Cpu.CpuShares ?? 0),
    memory: (has?.Memory.MemoryMB ?? 0) - (keeps?.Memory.MemoryMB ?? 0),
    disk: (has?.Disk.DiskMB ?? 0) - (keeps?.Disk.DiskMB ?? 0),
  };
}
