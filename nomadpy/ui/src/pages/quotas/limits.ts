/** Turn quotas into rows of usage and limits. Pure. */
export interface Amounts {
  CPU: number | null;
  Cores: number | null;
  MemoryMB: number | null;
  MemoryMaxMB: number | null;
  Allocations: number | null;
  ExternalServices?: number;
  HostNames?: number;
  Storage: { VariablesMB: number; HostVolumesMB: number; CSIVolumesMB?: number } | null;
}

export interface Quota {
  Name: string;
  Description: string;
  ModifyIndex: number;
  Limits: { Region: string; RegionLimit: Amounts | null; Hash: string | null }[] | null;
}

export interface QuotaUsage {
  Name: string;
  /** By the hash of the limit. */
  Used: Record<string, { RegionLimit: Amounts | null }> | null;
}

export interface Line {
  label: string;
  unit: "MHz" | "MiB" | "";
  used: number;
  /** undefined: no limit; 0: nothing is allowed. */
  limit: number | undefined;
}

const KINDS: [string, Line["unit"], (amounts: Amounts) => number | null | undefined][] = [
  ["CPU", "MHz", (one) => one.CPU],
  ["Cores", "", (one) => one.Cores],
  ["Memory", "MiB", (one) => one.MemoryMB],
  ["Memory maximum", "MiB", (one) => one.MemoryMaxMB],
  ["Allocations", "", (one) => one.Allocations],
  ["Variables", "MiB", (one) => one.Storage?.VariablesMB],
  ["Host volumes", "MiB", (one) => one.Storage?.HostVolumesMB],
  ["CSI volumes", "MiB", (one) => one.Storage?.CSIVolumesMB],
  ["External services", "", (one) => one.ExternalServices],
  ["Host names", "", (one) => one.HostNames],
];

/** In the API, 0 or a missing value means unlimited, and a negative value allows nothing. */
export function linesOf(quota: Quota, usage: QuotaUsage | undefined): Line[] {
  // The first limit is that of this region.
  return (quota.Limits ?? []).slice(0, 1).flatMap((limit) => {
    const used = usage?.Used?.[limit.Hash ?? ""]?.RegionLimit;
    return KINDS.map(([label, unit, read]) => {
      const said = (limit.RegionLimit && read(limit.RegionLimit)) || undefined;
      return { label, unit, used: (used && read(used)) || 0, limit: said === undefined ? undefined : Math.max(0, said) };
    });
  });
}
