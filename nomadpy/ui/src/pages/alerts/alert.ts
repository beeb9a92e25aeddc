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
  /** Alerts with the same cause share this ID. */
  Incident: string;
  StartTime: number;
  ClearTime: number;
  SilencedUntil: number;
}

export const LOST_HOST = ["node-lost", "server-lost"];

/** Group alerts by incident. The servers list a cause before its consequences. */
export function byIncident(alerts: readonly Alert[]): [Alert, ...Alert[]][] {
  const groups = new Map<string, [Alert, ...Alert[]]>();
  for (const alert of alerts) {
    const group = groups.get(alert.Incident || alert.ID);
    if (group) group.push(alert);
    else groups.set(alert.Incident || alert.ID, [alert]);
  }
  return [...groups.values()];
}

export function alertState(alert: Alert): { word: string; tone: Tone } {
  if (alert.ClearTime) return { word: "recovering", tone: "progress" };
  if (alert.SilencedUntil) return { word: "silenced", tone: "ended" };
  return { word: alert.Severity, tone: alert.Severity === "critical" ? "bad" : "warning" };
}
