/** Autopilot's health report, which has no events. */
import type { Peer, ServerReport } from "../server-health.ts";
import { usePolled } from "./every.ts";
import type { Live } from "./live.ts";

export function useServerReport<Server extends Peer>(): Live<ServerReport<Server>> {
  const live = usePolled<ServerReport<Server>>("/v1/operator/autopilot/health");
  // If a server is unhealthy, the route returns an error whose body is the report.
  if (live.error?.status === 429) return { ...live, error: undefined, data: JSON.parse(live.error.message) as ServerReport<Server> };
  // The last successful response is from when every server was healthy, however long ago that was.
  return live.error ? { ...live, data: undefined } : live;
}
