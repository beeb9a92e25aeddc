/**
 * Combine current problems into incidents. Pure.
 *
 * The servers assign alerts to incidents, but only after a problem has lasted a while. Job, node and server states show
 * immediately, and join the same rows.
 */
import type { NodeRow } from "../../api/cluster-types.ts";
import type { Deployment, JobStub } from "../../api/types.ts";
import { waitsForPromotion } from "../../deployment-state.ts";
import { isUnhealthy, stateOf } from "../../health.ts";
import { isLost, lostHostAdvice, nodeState } from "../../node-state.ts";
import { hasQuorum, hostOf, QUORUM_ADVICE, type ServerReport, serverCounts, serverSummary } from "../../server-health.ts";
import { type Tone, toneOf } from "../../status.ts";
import { type Alert, alertState, LOST_HOST } from "../alerts/alert.ts";
import type { News } from "./news.ts";

export interface Incident extends News {
  key: string;
  consequences: News[];
  /** Commands are in backticks. */
  nextStep: string;
}

export type NodeStub = Pick<NodeRow, "ID" | "Name" | "Address" | "Status" | "StatusDescription" | "SchedulingEligibility" | "Drain">;

/** A source is undefined if it could not be read. */
export interface Sources {
  jobs?: readonly JobStub[] | undefined;
  deployments?: readonly Deployment[] | undefined;
  nodes?: readonly NodeStub[] | undefined;
  servers?: ServerReport | undefined;
  alerts?: readonly Alert[] | undefined;
  /** The hosts that have announced a restart. */
  restarting?: readonly string[] | undefined;
}

interface LostHost {
  name: string;
  node?: NodeStub;
  isServer?: boolean;
  alert?: Alert;
}

const ORDER: Tone[] = ["bad", "warning", "progress", "ended"];
/** How the servers name a lost node in a job's health. */
const BLAMED_NODE = /node "([^"]+)" (?:is not responding|is disconnected|was lost)/;

/** Return the incidents, most severe first. */
export function incidents(sources: Sources): Incident[] {
  const alerts = (sources.alerts ?? []).filter((alert) => !alert.ClearTime);
  const rows = new Map<string, Incident>();
  const add = (key: string, entry: News, nextStep: string) => {
    const row = rows.get(key);
    if (row) row.consequences.push(entry);
    else rows.set(key, { ...entry, key, consequences: [], nextStep });
  };

  const hosts = lostHosts(sources, alerts);
  const keyOf = (host: LostHost) => host.alert?.Incident || `host/${host.name}`;
  for (const host of hosts) {
    const isRestarting = !host.alert && Boolean(sources.restarting?.includes(host.name));
    // Replacing a host needs a quorum.
    add(keyOf(host), describeHost(host, isRestarting), sources.servers && !hasQuorum(sources.servers) ? QUORUM_ADVICE : nextStepFor(host, isRestarting));
  }

  const servers = sources.servers && describeServers(sources.servers);
  if (servers) {
    const lostServer = hosts.find((host) => host.isServer);
    add(lostServer ? keyOf(lostServer) : "servers", servers.entry, servers.nextStep);
  }

  const described = new Set(alerts.filter((alert) => LOST_HOST.includes(alert.Kind) || (servers && alert.Kind === "no-failure-tolerance")));
  const jobAlerts = new Map(alerts.filter((alert) => alert.Kind === "job-unhealthy").map((alert) => [`${alert.Namespace}/${alert.Subject}`, alert]));
  for (const job of sources.jobs ?? []) {
    const state = stateOf(job);
    if (!isUnhealthy(state)) continue;
    const ownKey = `${job.Namespace}/job/${job.ID}`;
    const alert = jobAlerts.get(ownKey);
    if (alert) described.add(alert);
    const blamed = BLAMED_NODE.exec(job.Health?.Reason ?? "")?.[1];
    const host = hosts.find(({ name }) => name === blamed);
    const to = { kind: "job", id: job.ID, namespace: job.Namespace } as const;
    const entry = { tone: toneOf(state), state, text: job.Name, detail: job.Health?.Reason, timeNs: job.Health?.Since, to };
    add(host ? keyOf(host) : alert?.Incident || ownKey, entry, "Open the job to see its allocations and logs.");
  }

  for (const alert of alerts.filter((alert) => !described.has(alert))) {
    const { word, tone } = alertState(alert);
    const entry = { tone, state: word, text: alert.Subject, detail: alert.Cause, timeNs: alert.StartTime, to: { kind: "alerts" } } as const;
    add(alert.Incident || alert.ID, entry, alert.NextStep);
  }

  for (const deployment of sources.deployments ?? []) {
    if (deployment.Status !== "running" || !Object.values(deployment.TaskGroups ?? {}).some(waitsForPromotion)) continue;
    const to = { kind: "job", id: deployment.JobID, namespace: deployment.Namespace } as const;
    const detail = `The canaries of version ${deployment.JobVersion} need to be promoted`;
    add(deployment.ID, { tone: "progress", state: "waiting", text: deployment.JobID, detail, to }, "Open the job to promote them or to roll back.");
  }

  const rank = (entry: News) => ORDER.indexOf(entry.tone);
  const worst = (row: Incident) => Math.min(rank(row), ...row.consequences.map(rank));
  for (const row of rows.values()) row.consequences.sort((a, b) => rank(a) - rank(b));
  return [...rows.values()].sort((a, b) => worst(a) - worst(b));
}

function lostHosts({ nodes = [], servers }: Sources, alerts: readonly Alert[]): LostHost[] {
  const hosts = new Map<string, LostHost>();
  const note = (name: string, facts: Partial<LostHost>) => hosts.set(name, { ...facts, ...hosts.get(name), name });
  // A reinstalled host leaves its former node behind.
  const present = new Set(nodes.filter((node) => !isLost(node)).map((node) => `${node.Name} ${node.Address}`));
  for (const node of nodes) if (isLost(node) && !present.has(`${node.Name} ${node.Address}`)) note(node.Name, { node });
  for (const server of servers?.Servers ?? []) {
    const name = hostOf(server);
    if (!server.Healthy && (server.SerfStatus !== "alive" || hosts.has(name))) note(name, { isServer: true });
  }
  for (const server of servers?.MissingServers ?? []) note(server.Name, { isServer: true });
  for (const alert of alerts.filter((alert) => LOST_HOST.includes(alert.Kind))) {
    note(alert.Subject.replace(/^host\//, ""), alert.Kind === "server-lost" ? { alert, isServer: true } : { alert });
  }
  return [...hosts.values()];
}

function describeHost({ name, node, isServer, alert }: LostHost, isRestarting: boolean): News {
  const isNode = Boolean(node) || alert?.Kind === "node-lost";
  const roles = [isServer && "server", isNode && "node"].filter(Boolean).join(" and ");
  return {
    tone: isRestarting ? "progress" : "bad",
    state: isRestarting ? "restarting" : node && node.Status !== "ready" ? nodeState(node).word : "not responding",
    text: `Host ${name}`,
    detail: isRestarting ? "It announced a restart" : `The cluster has lost contact with its ${roles}`,
    timeNs: alert?.StartTime,
    to: node ? { kind: "node", id: node.ID } : { kind: isServer ? "servers" : "alerts" },
  };
}

function nextStepFor({ name }: LostHost, isRestarting: boolean): string {
  if (isRestarting) return "Wait for it to return. If it takes too long, an alert follows.";
  return lostHostAdvice(name);
}

function describeServers(report: ServerReport): { entry: News; nextStep: string } | undefined {
  const { healthy, total } = serverCounts(report);
  if (healthy === total && (report.FailureTolerance > 0 || total < 2)) return undefined;
  if (!hasQuorum(report)) return { entry: { tone: "bad", state: "no quorum", text: "Servers", detail: serverSummary(report), to: { kind: "servers" } }, nextStep: QUORUM_ADVICE };
  const state = report.FailureTolerance > 0 ? "degraded" : "at risk";
  return {
    entry: { tone: "warning", state, text: "Servers", detail: serverSummary(report), to: { kind: "servers" } },
    nextStep: healthy === total ? "Add a server with `nomadpy cluster add -server USER@HOST`." : "Open the servers page, and check the logs of the unhealthy ones.",
  };
}
