/** Summarize a node's state in one word. Pure. */
import type { NodeRow } from "./api/cluster-types.ts";
import { type Tone, toneOf } from "./status.ts";

type Contact = Pick<NodeRow, "Status" | "StatusDescription">;

/** The description of a node that no server can reach. Its status stays "ready" until its heartbeat expires. */
const NOT_RESPONDING = "not responding";

/** The description of a node that drained itself and shut down. */
const LEFT = "left the cluster";

export const hasLeft = (node: Contact): boolean => node.StatusDescription === LEFT;

export const isLost = (node: Contact): boolean =>
  (node.Status === "down" && !hasLeft(node)) || node.Status === "disconnected" || node.StatusDescription === NOT_RESPONDING;

export function lostHostAdvice(name: string): string {
  // A host chooses its own name, and this command gets pasted into a shell.
  const operand = /^\w[\w.-]*$/.test(name) ? name : "HOST";
  return `Check the host's power and network, and \`systemctl status nomadpy\`. If it will not return, run \`nomadpy cluster replace ${operand} USER@NEW\`.`;
}

export function nodeState(node: Contact & Pick<NodeRow, "Drain" | "SchedulingEligibility" | "Pressure">): { word: string; tone: Tone } {
  if (hasLeft(node)) return { word: "left", tone: "ended" };
  if (node.Status !== "ready") return { word: node.Status, tone: toneOf(node.Status) };
  if (isLost(node)) return { word: NOT_RESPONDING, tone: "bad" };
  if (node.Drain) return { word: "draining", tone: "warning" };
  if (node.SchedulingEligibility !== "eligible") return { word: "ineligible", tone: "warning" };
  if (node.Pressure) return { word: "under pressure", tone: "warning" };
  return { word: "ready", tone: "good" };
}
