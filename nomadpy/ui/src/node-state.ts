/** Summarize a node's state in one word. Pure. */
import type { NodeRow } from "./api/cluster-types.ts";
import { type Tone, toneOf } from "./status.ts";

type Contact = Pick<NodeRow, "Status" | "StatusDescription">;

/** The description of a node that no server can reach. Its status stays "ready" until its heartbeat expires. */
const NOT_RESPONDING = "not responding";

export const isLost = (node: Contact): boolean => node.Status === "down" || node.Status === "disconnected" || node.StatusDescription === NOT_RESPONDING;

export function nodeState(node: Contact & Pick<NodeRow, "Drain" | "SchedulingEligibility">): { word: string; tone: Tone } {
  if (node.Status !== "ready") return { word: node.Status, tone: toneOf(node.Status) };
  if (isLost(node)) return { word: NOT_RESPONDING, tone: "bad" };
  if (node.Drain) return { word: "draining", tone: "warning" };
  if (node.SchedulingEligibility !== "eligible") return { word: "ineligible", tone: "warning" };
  return { word: "ready", tone: "good" };
}
