/** Poll a route that has no events, while the page is visible. */
import { useEffect } from "preact/hooks";
import type { Live } from "../../api/live.ts";

export function useEvery(live: Live<unknown>, ms: number): void {
  const missing = live.data === undefined && live.error === undefined;
  useEffect(() => {
    const timer = setInterval(() => {
      if (!document.hidden) live.reload();
    }, ms);
    return () => clearInterval(timer);
  }, [missing, ms]);
}
