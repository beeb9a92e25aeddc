/** Summarize a node's state in one word. Pure. */
import type { NodeRow } from "./api/cluster-types.ts";
import { type Tone, toneOf } from "./status.ts";

export function nodeState(node: Pick<NodeRow, "Status" | "Drain" | "SchedulingEligibility">): { word: string; tone: Tone } {
  if (node.Status !== "ready") return { word: node.Status, tone: toneOf(node.Status) };
  if (node.Drain) return { word: "draining", tone: "warning" };
  if (node.SchedulingEligibility !== "eligible") return { word: "ineligible", tone: "warning" };
  return { word: "ready", tone: "good" };
}
