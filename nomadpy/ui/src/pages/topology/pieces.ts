/** Fetch all allocations in pages, because parsing 5,000 in one response would freeze the UI. */
import { useSignal } from "@preact/signals";
import { useEffect, useRef } from "preact/hooks";
import { ApiError, request, withQuery } from "../../api/client.ts";
import type { PlacedAllocation } from "../../api/cluster-types.ts";
import { pauseMs } from "../../api/topics.ts";
import { where } from "../../filter.ts";
import { type Piece, pieceOf } from "./plan.ts";

const PART = 250;
const FILTER = where({ DesiredStatus: "run", ClientStatus: ["running", "pending", "unknown"] });

/** sign: changing this value triggers a throttled refetch. */
export function usePieces(sign: unknown): { pieces: Piece[] | undefined; error: ApiError | undefined } {
  const pieces = useSignal<Piece[] | undefined>(undefined);
  const error = useSignal<ApiError | undefined>(undefined);
  const last = useRef({ readMs: 0, endedMs: -Infinity });
  useEffect(() => {
    if (sign === undefined) return undefined;
    const control = new AbortController();
    const read = async () => {
      const began = performance.now();
      const found: Piece[] = [];
      let token = "";
      do {
        const query = { namespace: "*", resources: true, task_states: false, filter: FILTER, per_page: PART, next_token: token };
        const reply = await request<PlacedAllocation[]>(withQuery("/v1/allocations", query), { signal: control.signal });
        found.push(...reply.data.map(pieceOf));
        token = reply.nextToken;
      } while (token);
      last.current = { readMs: performance.now() - began, endedMs: performance.now() };
      [pieces.value, error.value] = [found, undefined];
    };
    const wait = pauseMs(last.current.readMs, performance.now() - last.current.endedMs);
    const timer = setTimeout(() => {
      read().catch((cause: unknown) => {
        if (!control.signal.aborted) error.value = cause instanceof ApiError ? cause : new ApiError(0, String(cause));
      });
    }, wait);
    return () => {
      clearTimeout(timer);
      control.abort();
    };
  }, [sign]);
  return { pieces: pieces.value, error: error.value };
}
