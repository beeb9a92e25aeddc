/** The notice that every page shows while it cannot update. */
import { outage, serverAddresses } from "../api/heartbeat.ts";
import { WithCode } from "../components/with-code.tsx";
import { Mark } from "../components/status.tsx";
import { clockTime } from "../format.ts";
import { QUORUM_ADVICE } from "../server-health.ts";

const HTTP_PORT = "4646";

export function OutageNotice() {
  if (!outage.value) return null;
  const since = clockTime(outage.value.sinceMs);
  return (
    <p class="notice outage" role="status">
      <Mark tone="bad" />
      {outage.value.kind === "leaderless" ? (
        <span>
          <b>The cluster has had no leader since {since}.</b> Running tasks continue, but nothing is scheduled or saved, and this page may be out of date. An election takes a few
          seconds. If this lasts, the quorum is lost. <WithCode text={QUORUM_ADVICE} />
        </span>
      ) : (
        <span>
          <b>This agent has not responded since {since}.</b> The page shows what was true then, and it will update when the agent is back. <OtherServers />
        </span>
      )}
    </p>
  );
}

function OtherServers() {
  const hosts = new Set(serverAddresses.value.map((address) => address.replace(/:\d+$/, "")));
  hosts.delete(location.hostname);
  if (!hosts.size) return null;
  // The servers know only each other's RPC addresses, so a link is reliable only if the cluster uses the default HTTP port.
  const link = (host: string) => (location.port === HTTP_PORT ? <a href={`${location.protocol}//${host}:${HTTP_PORT}${location.pathname}`}>{host}</a> : host);
  return <>Every server has this UI, so you can also try {[...hosts].flatMap((host, position) => [position ? " or " : "", link(host)])}.</>;
}
