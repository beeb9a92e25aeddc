/** Which events a page needs, as the event stream names them: "Job", "Allocation:web". Pure. */

export interface ClusterEvent {
  Topic: string;
  Type: string;
  Key: string;
  Namespace: string;
  FilterKeys: string[] | null;
  Index: number;
  Payload: Record<string, unknown> | null;
}

/** Namespaced topics, which any token with read-job can subscribe to. */
const NAMESPACED = new Set(["Alert", "Job", "JobHealth", "Evaluation", "Allocation", "Deployment", "Service", "HostVolume"]);

export const isNamespaced = (topic: string): boolean => NAMESPACED.has(nameOf(topic));

export const nameOf = (topic: string): string => topic.split(":", 1)[0] ?? topic;

/** Deduplicate topics and drop those covered by a broader one: ["Job", "Job:web"] becomes ["Job"]. */
export function union(wanted: Iterable<string>): string[] {
  const all = new Set(wanted);
  return [...all].filter((topic) => topic === nameOf(topic) || !all.has(nameOf(topic))).sort();
}

/** Whether the event matches a topic. */
export function matches(event: ClusterEvent, topic: string): boolean {
  const name = nameOf(topic);
  if (event.Topic !== name) return false;
  const key = topic.slice(name.length + 1);
  return key === "" || event.Key === key || (event.FilterKeys ?? []).includes(key);
}

/**
 * The index to start the stream from, so that changes made during the initial fetch are not missed. A list's own index can be
 * very old, and replaying from there could return thousands of events, so only the most recent ones are requested.
 */
export function startIndex(read: number[], last: number): number {
  if (last) return last + 1;
  const newest = Math.max(0, ...read);
  return Math.max(Math.min(...read, newest), newest - RECENT, 0) + 1;
}

export const RECENT = 100;

/**
 * The delay before refetching a changed list. The first change after a quiet period shows immediately. Under constant change,
 * fetching takes at most a tenth of the time. readMs is the duration of the last fetch, and quietMs is the time since it
 * finished.
 */
export function pauseMs(readMs: number, quietMs: number): number {
  const least = Math.min(30_000, Math.max(1000, readMs * 9));
  return Math.max(50, least - quietMs);
}

/** The topic of one object, such as "Job:web". The stream cannot ask for keys with a colon, so those take the whole topic. */
export const topicOf = (name: string, key: string): string => (key.includes(":") ? name : `${name}:${key}`);
