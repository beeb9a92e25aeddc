/** The cluster's backups, versions and CA. */
import type { ClusterStatus } from "../../api/cluster-types.ts";
import type { Live } from "../../api/live.ts";
import { Expiry, Time } from "../../components/figures.tsx";
import { Box, Facts } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { Mark, Status } from "../../components/status.tsx";

const UPGRADE: Record<string, string> = { finalized: "none in progress", "in-progress": "in progress", pending: "ready to finalize" };

export function Lifecycle({ live }: { live: Live<ClusterStatus> }) {
  return (
    <>
      <Box title="Backups">
        <Loaded live={live}>{(status) => <Backups backups={status.Backups} />}</Loaded>
      </Box>
      {live.data && (
        <Box title="Versions and certificates">
          <Facts
            facts={[
              ["Server versions", versions(live.data.Servers)],
              ["Client versions", versions(live.data.Clients ?? [])],
              ["Upgrade", UPGRADE[live.data.Upgrade.State] ?? live.data.Upgrade.State],
              ["Waiting for", live.data.Upgrade.WaitingFor.join(", ")],
              ["CA expires", <Expiry time={live.data.Servers.find((one) => one.Expiry)?.Expiry?.CA} />],
            ]}
          />
        </Box>
      )}
    </>
  );
}

const versions = (agents: { Version: string }[]): string => [...new Set(agents.map((one) => one.Version))].join(", ");

function Backups({ backups }: { backups: ClusterStatus["Backups"] }) {
  if (!backups.length) {
    return (
      <p class="notice">
        <Mark tone="warning" />
        <span>
          No backups are scheduled. Run <code>nomadpy backup enable s3://BUCKET/PREFIX</code>.
        </span>
      </p>
    );
  }
  return (
    <ul class="rows">
      {backups.map((backup) => {
        const savedMs = Date.parse(backup.LastSuccess);
        return (
          <li key={backup.Destination}>
            <Status status={backup.Failing ? "failing" : savedMs > 0 ? "successful" : "pending"} />
            <code class="grow">{backup.Destination}</code>
            <span class="hint">Last backup: {savedMs > 0 ? <Time ns={savedMs * 1e6} /> : "never"}</span>
            {backup.Failing && <span class="full bad">{backup.LastError}</span>}
            {backup.MissingOn.length > 0 && <span class="full hint">Not configured on {backup.MissingOn.join(", ")}</span>}
          </li>
        );
      })}
    </ul>
  );
}
