/** Map API statuses to a label and a tone, which determines the shape and color. Pure. */

export type Tone = "good" | "progress" | "warning" | "bad" | "ended" | "neutral" | "unknown";

const TONES: Record<string, Tone> = {
  running: "good",
  ready: "good",
  healthy: "good",
  passing: "good",
  successful: "good",
  succeeded: "good",
  complete: "ended",
  dead: "ended",
  stopped: "ended",
  cancelled: "ended",
  canceled: "ended",
  pending: "progress",
  deploying: "progress",
  starting: "progress",
  waiting: "progress",
  absent: "warning",
  initializing: "progress",
  blocked: "warning",
  degraded: "warning",
  paused: "warning",
  draining: "warning",
  ineligible: "warning",
  unhealthy: "bad",
  failed: "bad",
  failing: "bad",
  lost: "bad",
  down: "bad",
  disconnected: "warning",
  unknown: "unknown",
};

export const toneOf = (status: string): Tone => TONES[status.toLowerCase()] ?? "unknown";
