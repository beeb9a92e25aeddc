/** An entry of /v1/alerts, and its badge. Pure. */
import type { Tone } from "../../status.ts";

export interface Alert {
  ID: string;
  Kind: string;
  Severity: "warning" | "critical";
  Namespace: string;
  Subject: string;
  Cause: string;
  NextStep: string;
  StartTime: number;
  ClearTime: number;
  SilencedUntil: number;
}

export function alertState(alert: Alert): { word: string; tone: Tone } {
  if (alert.ClearTime) return { word: "recovering", tone: "progress" };
  if (alert.SilencedUntil) return { word: "silenced", tone: "ended" };
  return { word: alert.Severity, tone: alert.Severity === "critical" ? "bad" : "warning" };
}
