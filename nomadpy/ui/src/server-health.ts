/** Count and describe the servers in autopilot's health report. Pure. */
import { plural } from "./format.ts";

export interface Peer {
  /** The host's name, a dot and the region. */
  Name: string;
  SerfStatus: string;
  Healthy: boolean;
  Voter: boolean;
}

export interface ServerReport<Server extends Peer = Peer> {
  FailureTolerance: number;
  /** The Raft peers. */
  Servers: Server[] | null;
  /** Dead servers that autopilot has removed from Raft. */
  MissingServers?: { ID: string; Name: string; Address: string }[];
}

export const hostOf = (peer: Peer): string => peer.Name.replace(/\.[^.]*$/, "");

export function serverCounts(report: ServerReport): { healthy: number; total: number } {
  const peers = report.Servers ?? [];
  return { healthy: peers.filter((peer) => peer.Healthy).length, total: peers.length + (report.MissingServers?.length ?? 0) };
}

export const QUORUM_ADVICE = "Start the stopped servers. If they will not return, run `nomadpy cluster recover` with their names.";

/** Whether a majority of the voters is reachable. A server that only lags behind still counts. */
export function hasQuorum(report: ServerReport): boolean {
  const voters = (report.Servers ?? []).filter((peer) => peer.Voter !== false);
  return voters.filter((peer) => peer.Healthy || peer.SerfStatus === "alive").length > voters.length / 2;
}

export function serverSummary(report: ServerReport): string {
  const { healthy, total } = serverCounts(report);
  if (total === 1 && healthy) return "There is only one server. If it fails, scheduling stops until it is back.";
  const count = healthy === total ? `All ${total} servers are healthy.` : `${healthy} of ${plural(total, "server")} ${healthy === 1 ? "is" : "are"} healthy.`;
  if (!hasQuorum(report)) return `${count} The quorum is lost, so nothing is scheduled or saved.`;
  return `${count} ${report.FailureTolerance ? `The cluster can tolerate ${report.FailureTolerance} more failing.` : "If one more fails, scheduling stops."}`;
}
