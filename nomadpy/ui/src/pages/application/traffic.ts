/** Reduce an application's request figures to its current rates and its worst paths. Pure. */
import type { Unreachable } from "../../api/usage.ts";
import type { Tone } from "../../status.ts";
import type { Alert } from "../alerts/alert.ts";

/** The ratios at which the servers raise an alert. */
const [WARNING, CRITICAL] = [0.05, 0.5];
const MIN_ERRORS = 3;
const MAX_PATHS = 5;

export interface Figures {
  Requests: number;
  Errors: number;
  /** The 4xx responses of pages that used to work. */
  Broken?: number;
  Slow: number;
  P50MS: number;
  P95MS: number;
  P99MS: number;
}

export interface PathFigures extends Figures {
  Method: string;
  Host: string;
  Path: string;
}

/** The requests for a path that have had no response for 10 seconds or more. */
export interface StuckRequests {
  Method: string;
  Path: string;
  Requests: number;
  LongestSeconds: number;
}

/** The response of /v1/ingress/traffic. */
export interface Traffic {
  Since: number;
  Until: number;
  CompleteSince: number;
  Total: Figures;
  History: (Figures & { Timestamp: number; Seconds: number })[];
  Services: { Service: string; Stuck: number; StuckPaths: StuckRequests[]; FailingPaths: PathFigures[]; SlowestPaths: PathFigures[] }[];
  Releases: { Number: number; Time: number }[];
  Sampled: boolean;
  PathsHidden: boolean;
  Connections: { JobID: string; Peer: string; Count: number }[];
  Unreachable: Unreachable[];
}

export interface Rates {
  requestsPerS: number;
  errorRatio: number;
  tone: Tone;
  brokenRatio: number;
  brokenTone: Tone;
  /** Whether enough requests fail that the application is not healthy. */
  isFailing: boolean;
}

/** The rates since the period's first request. */
export function ratesOf({ Total, History, Since, Until, Unreachable }: Traffic): Rates {
  const firstS = History.find((interval) => interval.Requests)?.Timestamp ?? Since;
  const errorRatio = errorRatioOf(Total);
  const isComplete = Total.Requests > 0 && !Unreachable.length;
  const brokenRatio = brokenRatioOf(Total);
  const toneOf = (ratio: number): Tone => (ratio >= CRITICAL ? "bad" : ratio >= WARNING ? "warning" : isComplete ? "good" : "unknown");
  return {
    requestsPerS: Total.Requests / Math.max(Until - firstS, 1),
    errorRatio,
    tone: toneOf(errorRatio),
    brokenRatio,
    brokenTone: toneOf(brokenRatio),
    isFailing: errorRatio + brokenRatio >= WARNING && failuresOf(Total) >= MIN_ERRORS,
  };
}

export const errorRatioOf = (figures: Figures) => figures.Errors / (figures.Requests || 1);
export const brokenRatioOf = (figures: Figures) => (figures.Broken ?? 0) / (figures.Requests || 1);
const failuresOf = (figures: Figures) => figures.Errors + (figures.Broken ?? 0);

/** The status class to which most of a path's failures belong. */
export const failingStatus = (path: Figures) => ((path.Broken ?? 0) > path.Errors ? "4xx" : "5xx");

export const failingPaths = (traffic: Traffic) =>
  traffic.Services.flatMap((service) => service.FailingPaths).sort((a, b) => failuresOf(b) - failuresOf(a)).slice(0, MAX_PATHS);

export const slowestPaths = (traffic: Traffic) =>
  traffic.Services.flatMap((service) => service.SlowestPaths).sort((a, b) => b.Slow - a.Slow || b.P95MS - a.P95MS).slice(0, MAX_PATHS);

export const stuckCount = (traffic: Traffic) => traffic.Services.reduce((sum, service) => sum + service.Stuck, 0);

export const stuckPaths = (traffic: Traffic) =>
  traffic.Services.flatMap((service) => service.StuckPaths).sort((a, b) => b.Requests - a.Requests).slice(0, MAX_PATHS);

export const releaseMarkers = (traffic: Traffic) => traffic.Releases.map((release) => ({ time: release.Time / 1e9, label: `release ${release.Number}` }));

/** The alerts about these subjects, and the others in their incidents, such as a lost host. */
export function alertsAbout(alerts: readonly Alert[], namespace: string, subjects: readonly string[]): Alert[] {
  const own = alerts.filter((alert) => alert.Namespace === namespace && subjects.includes(alert.Subject));
  return alerts.filter((alert) => own.includes(alert) || (!alert.Namespace && own.some(({ Incident }) => Incident === alert.Incident)));
}

export const latency = (ms: number) => (ms < 1000 ? `${Number(ms.toFixed(1))} ms` : `${(ms / 1000).toFixed(1)} s`);
export const rate = (perS: number) => `${Number(perS.toPrecision(2)).toLocaleString("en", { maximumSignificantDigits: 2 })}/s`;
