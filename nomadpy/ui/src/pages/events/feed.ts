/** A live feed of the newest events. */
import { type Signal, useSignal } from "@preact/signals";
import { useEffect, useRef } from "preact/hooks";
import { ApiError, fetchRaw, request, withQuery } from "../../api/client.ts";
import { type ClusterEvent, isNamespaced, RECENT } from "../../api/topics.ts";
import { happened } from "./event-text.ts";

export const MOST = 500;
/** Namespaced topics, for tokens that cannot read all of them. */
const OF_JOBS = ["Job", "Evaluation", "Allocation", "Deployment", "Service"];
const RETRY_MS = 3000;
/** The minimum time between renders. */
const SHOW_MS = 250;

export interface SeenEvent extends ClusterEvent {
  /** The event time in Unix nanoseconds, or 0 if unknown. */
  When: number;
}

export interface EventFeed {
  events: SeenEvent[];
  error: ApiError | undefined;
  /** Why the feed fell back to namespaced topics. */
  partly: string;
}

/** An empty topic means everything that the token can read. Events are buffered while paused. */
export function useEvents(topic: string, namespace: string, paused: Signal<boolean>): EventFeed {
  const shown = useSignal<EventFeed>({ events: [], error: undefined, partly: "" });
  const kept = useRef<SeenEvent[]>([]);
  const show = () => {
    if (!paused.peek()) shown.value = { ...shown.peek(), events: kept.current };
  };
  useEffect(() => {
    const control = new AbortController();
    const { signal } = control;
    let topics = topic ? [topic] : ["*"];
    let next = 0;
    kept.current = [];
    shown.value = { events: [], error: undefined, partly: "" };
    const timer = setInterval(() => {
      if (kept.current !== shown.peek().events) show();
    }, SHOW_MS);
    const follow = async () => {
      next ||= Math.max(1, (await newestIndex(signal)) - RECENT);
      const query = topics.map((one) => `&topic=${encodeURIComponent(one)}`).join("");
      const response = await fetchRaw(`${withQuery("/v1/event/stream", { namespace, index: next })}${query}`, { signal, waitMs: 0 });
      if (shown.peek().error) shown.value = { ...shown.peek(), error: undefined };
      for await (const line of linesOf(response)) {
        if (!line.startsWith("{")) continue;
        const frame = JSON.parse(line) as { Index?: number; Events?: ClusterEvent[] | null };
        if (!frame.Index) continue;
        next = frame.Index + 1;
        const events = frame.Events ?? [];
        const When = happened(events);
        if (events.length) kept.current = [...events.map((event) => ({ ...event, When })).reverse(), ...kept.current].slice(0, MOST);
      }
    };
    const work = async () => {
      while (!signal.aborted) {
        try {
          await follow();
        } catch (cause) {
          if (signal.aborted) return;
          const error = cause instanceof ApiError ? cause : new ApiError(0, "the connection was lost");
          if (error.status === 403 && topics[0] === "*") {
            topics = OF_JOBS;
            shown.value = { ...shown.peek(), partly: error.message };
            continue;
          }
          shown.value = { ...shown.peek(), error };
          if (error.status >= 400 && error.status < 500) return;
        }
        await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
      }
    };
    void work();
    return () => {
      clearInterval(timer);
      control.abort();
    };
  }, [topic, isNamespaced(topic) || !topic ? namespace : ""]);
  return shown.value;
}

/** The index of the latest job or allocation change that the token can read. */
async function newestIndex(signal: AbortSignal): Promise<number> {
  const urls = ["/v1/evaluations", "/v1/allocations"].map((url) => withQuery(url, { namespace: "*", per_page: 1 }));
  const indexes = await Promise.all(urls.map((url) => request(url, { signal }).then((reply) => reply.index, () => 0)));
  return Math.max(...indexes);
}

async function* linesOf(response: Response): AsyncGenerator<string> {
  const reader = response.body!.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { value, done } = await reader.read();
    if (done) return;
    const lines = (rest + value).split("\n");
    rest = lines.pop() ?? "";
    yield* lines;
  }
}
