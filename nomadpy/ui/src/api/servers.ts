/** Autopilot's health report, which has no events. */
import { useRef } from "preact/hooks";
import type { Peer, ServerReport } from "../server-health.ts";
import { usePolled } from "./every.ts";
import type { Live } from "./live.ts";

/** After an error, `data` is the last report. */
export function useServerReport<Server extends Peer>(): Live<ServerReport<Server>> {
  const live = usePolled<ServerReport<Server>>("/v1/operator/autopilot/health");
  const last = useRef<Pick<typeof live, "data" | "readMs">>(live);
  // If a server is unhealthy, the route returns an error whose body is the report.
  const isReport = live.error?.status === 429;
  if (isReport) last.current = { data: JSON.parse(live.error!.message) as ServerReport<Server>, readMs: Date.now() };
  else if (!live.error) last.current = live;
  return { ...live, data: last.current.data, readMs: last.current.readMs, error: isReport ? undefined : live.error };
}
