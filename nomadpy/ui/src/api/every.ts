/** Poll a route that has no events, while the page is visible. */
import { useEffect, useRef } from "preact/hooks";
import { type Live, useLive } from "./live.ts";

export function useEvery(live: Live<unknown>, ms: number): void {
  const current = useRef(live);
  current.current = live;
  useEffect(() => {
    const timer = setInterval(() => {
      if (!document.hidden && current.current.error?.status !== 403) current.current.reload();
    }, ms);
    return () => clearInterval(timer);
  }, [ms]);
}

export function usePolled<T>(url: string, ms = 5000): Live<T> {
  const live = useLive<T>(url, []);
  useEvery(live, ms);
  return live;
}
