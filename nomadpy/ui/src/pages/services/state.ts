/** Summarize service health and access. Pure. */
import type { Tone } from "../../status.ts";
import type { JobWithServices, Registration, ServiceBlock } from "./types.ts";

export function instanceState(one: Pick<Registration, "Status">): { word: string; tone: Tone } {
  if (one.Status === "failure") return { word: "failing", tone: "bad" };
  if (one.Status === "pending") return { word: "not checked yet", tone: "progress" };
  return { word: "healthy", tone: "good" };
}

/** A short summary, such as "3 healthy" or "1 of 3 healthy". */
export function allState(instances: readonly Pick<Registration, "Status">[]): { word: string; tone: Tone } {
  const healthy = instances.filter((one) => !one.Status).length;
  if (!instances.length) return { word: "no instances", tone: "warning" };
  if (healthy === instances.length) return { word: `${healthy} healthy`, tone: "good" };
  return { word: `${healthy} of ${instances.length} healthy`, tone: healthy ? "warning" : "bad" };
}

/** A job's `service` blocks with this name. */
export function blocksOf(job: JobWithServices, name: string): ServiceBlock[] {
  const groups = job.TaskGroups ?? [];
  const all = groups.flatMap((group) => [...(group.Services ?? []), ...(group.Tasks ?? []).flatMap((task) => task.Services ?? [])]);
  return all.filter((block) => block.Name === name);
}

/** Parse an `allow` entry, which is `job` or `namespace/job`. Job IDs can contain slashes, but namespaces cannot. */
export function allowed(text: string, namespace: string): { job: string; namespace: string } {
  const slash = text.indexOf("/");
  return slash < 0 ? { job: text, namespace } : { job: text.slice(slash + 1), namespace: text.slice(0, slash) };
}

/** The service's DNS name. */
export const dnsName = (name: string, namespace: string): string =>
  `${name}.${namespace === "default" ? "" : `${namespace}.`}service.nomad`.toLowerCase();
