/**
 * Live data: `useLive` fetches a route, and refetches it when an event reports a change. All components share one event stream.
 * If the stream is unavailable (no permission, or events are disabled), up to three components use blocking queries and the
 * rest poll.
 */
import { computed, signal } from "@preact/signals";
import { useEffect, useReducer } from "preact/hooks";
import { session } from "../session.ts";
import { ApiError, fetchRaw, request, withQuery } from "./client.ts";
import { type ClusterEvent, isNamespaced, matches, nameOf, pauseMs, startIndex, union } from "./topics.ts";

/** The current token, as the server describes it. */
export const WHO = "/v1/acl/token/self";
/** The topic of a route that has no events, and is watched with blocking queries instead. */
export const BLOCKING = "blocking";
/** The error from a server that has events disabled. */
const NO_EVENTS = 501;
const KEPT_MS = 20_000;
const BLOCKING_AT_ONCE = 3;
const BLOCKING_S = 45;
const SLOW_POLL_MS = 15_000;
const RETRY_MS = 3_000;
/** A hidden tab releases its connections, because other tabs may need them. */
const HIDDEN_MS = 10_000;

export interface Live<T> {
  /** The latest response, or undefined before the first one. */
  data: T | undefined;
  /** Why the last read failed. `data` may still hold what was read before. */
  error: ApiError | undefined;
  /** When `data` was read. */
  readMs: number;
  nextToken: string;
  reload: () => void;
}

/** How the page is being updated. Shown in the app shell. */
export const connection = signal<"stream" | "polling" | "offline">("stream");

class Resource {
  data: unknown = undefined;
  error: ApiError | undefined;
  index = 0;
  nextToken = "";
  readMs = 0;
  /** The topics of each component that shows it. */
  readonly listeners = new Map<() => void, string[]>();
  private readonly url: string;
  /** The durations of the last two fetches. One slow fetch, such as while the page loads, does not delay updates. */
  private readsMs = [0, 0];
  private endedMs = -Infinity;
  private reading: AbortController | undefined;
  private again = false;
  isBlocking = false;
  private timer: ReturnType<typeof setTimeout> | undefined;

  constructor(url: string) {
    this.url = url;
  }

  get topics(): string[] {
    return [...this.listeners.values()].flat();
  }

  /** Schedule a refetch, coalescing repeated calls. A denied request is retried only on demand or after the token changes. */
  refresh(asked = false): void {
    if (this.error?.status === 403 && !asked) return;
    // A blocking query could take 45 seconds to notice an outage.
    if (asked && this.isBlocking) this.stop();
    if (this.reading) this.again = true;
    else this.timer ??= setTimeout(() => void this.read(), pauseMs(Math.min(...this.readsMs), performance.now() - this.endedMs));
  }

  /** Fetch now. With waitS, use a blocking query that returns when the data changes. */
  async read(waitS = 0): Promise<void> {
    clearTimeout(this.timer);
    this.timer = undefined;
    this.reading?.abort();
    const control = new AbortController();
    this.reading = control;
    this.again = false;
    this.isBlocking = waitS > 0;
    const began = performance.now();
    const blocking = waitS ? { index: this.index, wait: `${waitS}s` } : {};
    try {
      const options = { signal: control.signal, waitMs: (waitS + 30) * 1000 };
      const reply = await request<unknown>(withQuery(this.url, blocking), options);
      if (control.signal.aborted) return;
      [this.data, this.index, this.nextToken] = [reply.data, reply.index, reply.nextToken];
      this.error = undefined;
      this.readMs = Date.now();
    } catch (cause) {
      if (control.signal.aborted) return;
      this.error = cause instanceof ApiError ? cause : new ApiError(0, String(cause));
    }
    this.endedMs = performance.now();
    if (!waitS) this.readsMs = [this.readsMs[1]!, this.endedMs - began];
    this.reading = undefined;
    this.listeners.forEach((_topics, tell) => tell());
    if (this.again) this.refresh();
    // No event announces that the network is back, such as after a switch to a VPN.
    else if (this.error?.status === 0 && this.listeners.size) this.timer ??= setTimeout(() => void this.read(), RETRY_MS);
  }

  get isReading(): boolean {
    return this.reading !== undefined;
  }

  stop(): void {
    clearTimeout(this.timer);
    this.timer = undefined;
    this.reading?.abort();
    this.reading = undefined;
    this.isBlocking = false;
  }
}

class Feed {
  private readonly resources = new Map<string, Resource>();
  private readonly refused = new Set<string>();
  private stream: AbortController | undefined;
  private topics = "";
  private last = 0;
  private planned: ReturnType<typeof setTimeout> | undefined;
  private hiding: ReturnType<typeof setTimeout> | undefined;
  private polls = new AbortController();

  take(url: string, topics: string[], listener: () => void): Resource {
    const found = this.resources.get(url);
    const resource = found ?? new Resource(url);
    resource.listeners.set(listener, topics);
    if (!found) this.resources.set(url, resource);
    if (!resource.isReading) void resource.read();
    this.plan();
    return resource;
  }

  find(url: string): Resource | undefined {
    return this.resources.get(url);
  }

  release(url: string, listener: () => void): void {
    const resource = this.resources.get(url);
    if (!resource) return;
    resource.listeners.delete(listener);
    this.plan();
    // Keep the data briefly, so that navigating back shows it immediately.
    setTimeout(() => {
      if (resource.listeners.size === 0 && this.resources.get(url) === resource) {
        resource.stop();
        this.resources.delete(url);
      }
    }, KEPT_MS);
  }

  /** Discard all cached data, after the token or region changes. */
  reset(): void {
    this.refused.clear();
    this.topics = "";
    this.last = 0;
    for (const [url, resource] of this.resources) {
      if (resource.listeners.size === 0) this.resources.delete(url);
      else {
        resource.data = undefined;
        resource.index = 0;
        resource.error = undefined;
        void resource.read();
      }
    }
    this.plan();
  }

  visibility(hidden: boolean): void {
    clearTimeout(this.hiding);
    if (hidden) {
      this.hiding = setTimeout(() => {
        this.stream?.abort();
        this.polls.abort();
        this.endWaits(() => true);
        this.topics = "";
      }, HIDDEN_MS);
    } else if (!this.topics) {
      this.used().forEach((resource) => resource.refresh());
      this.plan();
    }
  }

  used(): Resource[] {
    return [...this.resources.values()].filter((resource) => resource.listeners.size > 0);
  }

  /** Browsers allow six connections per host across all tabs, so do not hold one for data that is not on screen. */
  private endWaits(isOver: (resource: Resource) => boolean): void {
    for (const resource of this.resources.values()) if (resource.isBlocking && isOver(resource)) resource.stop();
  }

  /** Subscribe to the topics that the mounted components need. */
  private plan(): void {
    clearTimeout(this.planned);
    this.planned = setTimeout(() => this.follow(), 100);
  }

  private follow(): void {
    if (document.hidden) return;
    const used = this.used();
    const wanted = union(used.flatMap((resource) => resource.topics));
    const isPolled = (topic: string) => topic === BLOCKING || this.refused.has(nameOf(topic));
    const topics = wanted.filter((topic) => !isPolled(topic));
    const query = topics.map((topic) => `topic=${encodeURIComponent(topic)}`).join("&");
    this.endWaits((resource) => resource.listeners.size === 0);
    const alone = used.filter((one) => one.topics.some(isPolled));
    this.polls.abort();
    this.polls = new AbortController();
    const [waiting, others] = [alone.slice(0, BLOCKING_AT_ONCE), alone.slice(BLOCKING_AT_ONCE)];
    waiting.forEach((resource) => void this.wait(resource, others, this.polls.signal));
    others.forEach((resource) => void this.look(resource, this.polls.signal));
    if (query === this.topics) return;
    this.topics = query;
    this.stream?.abort();
    this.stream = undefined;
    if (query) void this.listen(query, topics);
  }

  private async listen(query: string, topics: string[]): Promise<void> {
    const control = new AbortController();
    this.stream = control;
    while (!control.signal.aborted) {
      try {
        const read = this.used().flatMap((resource) => (resource.topics.length && resource.index ? [resource.index] : []));
        const index = startIndex(read, this.last);
        const url = `/v1/event/stream?namespace=*&index=${index}&${query}`;
        const response = await fetchRaw(url, { signal: control.signal, waitMs: 0 });
        connection.value = "stream";
        await this.receive(response);
      } catch (cause) {
        if (control.signal.aborted) return;
        const status = cause instanceof ApiError ? cause.status : 0;
        if (status === NO_EVENTS || (status >= 400 && status < 500)) {
          this.refuse(topics, status === NO_EVENTS);
          return;
        }
        connection.value = "offline";
      }
      await pause(RETRY_MS, control.signal);
      // The server may have dropped the events that we missed.
      if (!control.signal.aborted) this.used().forEach((resource) => resource.topics.length && resource.refresh());
    }
  }

  /** If the token cannot read all topics, fall back to the namespaced ones, and then to none. */
  private refuse(topics: string[], allTopics: boolean): void {
    const special = allTopics ? [] : topics.filter((topic) => !isNamespaced(topic));
    (special.length ? special : topics).forEach((topic) => this.refused.add(nameOf(topic)));
    if (!special.length) connection.value = "polling";
    // The token may have been revoked or expired.
    this.resources.get(WHO)?.refresh(true);
    this.topics = "";
    this.plan();
  }

  private async receive(response: Response): Promise<void> {
    const reader = response.body!.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (;;) {
      const { value, done } = await reader.read();
      if (done) return;
      const lines = (rest + value).split("\n");
      rest = lines.pop() ?? "";
      for (const line of lines) {
        if (line.startsWith("{")) this.happened(JSON.parse(line));
        else if (line) this.last = 0; // A text line means that the stream is closing with a gap, so refetch everything.
      }
    }
  }

  private happened(frame: { Index?: number; Events?: ClusterEvent[] | null; MissedUntil?: number }): void {
    if (!frame.Index) return;
    this.last = frame.Index;
    for (const resource of this.used()) {
      const concerns = (event: ClusterEvent) =>
        event.Index > resource.index && resource.topics.some((topic) => matches(event, topic));
      if (frame.MissedUntil || frame.Events?.some(concerns)) resource.refresh();
    }
  }

  /** Watch one route with blocking queries. A change to it may affect the other routes too. */
  private async wait(resource: Resource, others: Resource[], signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      const { index, error } = resource;
      if (resource.isReading || error) {
        await pause(error ? SLOW_POLL_MS : 200, signal);
        if (error) resource.refresh();
      } else if (index) {
        await resource.read(BLOCKING_S);
        if (resource.index !== index) others.forEach((one) => one.refresh());
        await pause(500, signal);
      } else return this.look(resource, signal);
    }
  }

  private async look(resource: Resource, signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      await pause(SLOW_POLL_MS, signal);
      if (!signal.aborted) resource.refresh();
    }
  }
}

const feed = new Feed();

/** Refetch everything on screen, including what was denied. */
export const refreshAll = (): void => feed.used().forEach((resource) => resource.refresh(true));

/**
 * Fetch a route and keep it up to date while the component is mounted. A null url fetches nothing, and empty topics (see
 * topics.ts) fetch once.
 */
export function useLive<T>(url: string | null, topics: string[]): Live<T> {
  const [, render] = useReducer((count: number) => count + 1, 0);
  const key = topics.join(" ");
  useEffect(() => {
    if (url === null) return undefined;
    const listener = () => render(undefined);
    feed.take(url, topics, listener);
    render(undefined);
    return () => feed.release(url, listener);
  }, [url, key]);
  const resource = url === null ? undefined : feed.find(url);
  return {
    data: resource?.data as T | undefined,
    error: resource?.error,
    readMs: resource?.readMs ?? 0,
    nextToken: resource?.nextToken ?? "",
    reload: () => resource?.refresh(true),
  };
}

function pause(ms: number, signal: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    const end = () => {
      clearTimeout(timer);
      signal.removeEventListener("abort", end);
      resolve();
    };
    const timer = setTimeout(end, ms);
    signal.addEventListener("abort", end);
  });
}

/** Start live updates. Called once by main.tsx. */
export function startFeed(): void {
  document.addEventListener("visibilitychange", () => feed.visibility(document.hidden));
  const scope = computed(() => `${session.region.value} ${session.token.value}`);
  let previous = scope.value;
  scope.subscribe((current) => {
    if (current !== previous) feed.reset();
    previous = current;
  });
}
