/** Format events for display, with a link to the affected object. Pure. */
import type { ClusterEvent } from "../../api/topics.ts";

/** The most useful fields of an object, by topic. */
const ABOUT: Record<string, string[]> = {
  Job: ["Type", "Status", "Version"],
  Alert: ["Subject", "Severity", "Cause"],
  JobHealth: ["State", "Reason"],
  Evaluation: ["JobID", "TriggeredBy", "Status"],
  Allocation: ["Name", "NodeName", "DesiredStatus", "ClientStatus"],
  Deployment: ["JobID", "Status", "StatusDescription"],
  Node: ["Status", "SchedulingEligibility"],
  Service: ["JobID", "Status"],
  HostVolume: ["Name", "State"],
  ACLToken: ["Name", "Type"],
  ACLRole: ["Name"],
};

const objectOf = (event: ClusterEvent): Record<string, unknown> => {
  const [object] = Object.values(event.Payload ?? {});
  return typeof object === "object" && object !== null ? (object as Record<string, unknown>) : {};
};

/** The object's display name. */
export function nameOf(event: ClusterEvent): string {
  const name = objectOf(event)[{ Service: "ServiceName", Node: "Name" }[event.Topic] ?? ""];
  if (typeof name === "string") return name;
  return /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/.test(event.Key) ? event.Key.slice(0, 8) : event.Key;
}

/** The time of a log entry in Unix nanoseconds, taken from one of its objects, or 0 if none has one. */
export function happened(events: readonly ClusterEvent[]): number {
  return Math.max(0, ...events.map(told));
}

function told(event: ClusterEvent): number {
  const object = objectOf(event);
  // A deleted object's timestamp is from an earlier change.
  if (object["ModifyIndex"] !== event.Index) return 0;
  let when = object["ModifyTime"];
  if (event.Topic === "Job") when = object["JobModifyIndex"] === event.Index ? object["SubmitTime"] : 0;
  if (event.Topic === "Node") when = event.Type === "NodeStreamEvent" ? Number(object["StatusUpdatedAt"]) * 1e9 : 0;
  if (typeof when === "string") return (Date.parse(when) || 0) * 1e6;
  return typeof when === "number" ? when : 0;
}

export function summary(event: ClusterEvent): string {
  const object = event.Topic === "JobHealth" ? (objectOf(event)["Health"] as Record<string, unknown>) : objectOf(event);
  return (ABOUT[event.Topic] ?? [])
    .map((name) => object[name])
    .filter((value) => value !== undefined && value !== null && value !== "")
    .join(", ");
}

/** The page of the changed object, as arguments for the functions in router.ts. */
export function subject(event: ClusterEvent): { kind: "job" | "allocation" | "node" | "service"; id: string } | undefined {
  const object = objectOf(event);
  const job = event.Topic === "Job" ? event.Key : object["JobID"];
  if (event.Topic === "Allocation") return { kind: "allocation", id: event.Key };
  if (event.Topic === "Node") return { kind: "node", id: event.Key };
  if (event.Topic === "Service") return { kind: "service", id: String(object["ServiceName"] ?? event.Key) };
  return typeof job === "string" && job ? { kind: "job", id: job } : undefined;
}

/** Whether an event contains all of the words, ignoring case. */
export function fits(event: ClusterEvent, words: string): boolean {
  const wanted = words.toLowerCase().split(/\s+/).filter(Boolean);
  if (!wanted.length) return true;
  const text = [event.Type, event.Topic, event.Key, event.Namespace, ...(event.FilterKeys ?? []), summary(event)].join(" ").toLowerCase();
  return wanted.every((word) => text.includes(word));
}
