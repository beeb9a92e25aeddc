/** The active faults. They produce no events, so the list is polled. */
import { type Live, useLive } from "../../api/live.ts";
import { useEvery } from "../../api/every.ts";

export interface Fault {
  ID: string;
  Node: string;
  Fault: string;
  Amount: string;
  /** Nanoseconds. */
  Duration: number;
  Remaining: number;
}

export function useFaults(everyMs: number): Live<{ Faults: Fault[] }> {
  const live = useLive<{ Faults: Fault[] }>("/v1/agent/faults", []);
  useEvery(live, everyMs);
  return live;
}
