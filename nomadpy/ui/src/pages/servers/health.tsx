/** Raft and Autopilot status for the region's servers. */
import { put, remove, withQuery } from "../../api/client.ts";
import type { AgentStatus, ClusterStatus } from "../../api/cluster-types.ts";
import { useLive } from "../../api/live.ts";
import { useServerReport } from "../../api/servers.ts";
import { WithCode } from "../../components/with-code.tsx";
import { Action } from "../../components/dialog.tsx";
import { Expiry } from "../../components/figures.tsx";
import { Box, Facts } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { Mark, Status } from "../../components/status.tsx";
import { Table } from "../../components/table.tsx";
import { useEvery } from "../../api/every.ts";
import { duration } from "../../format.ts";
import { hasQuorum, hostOf, QUORUM_ADVICE, type ServerReport, serverCounts, serverSummary } from "../../server-health.ts";
import { Lifecycle } from "./lifecycle.tsx";

interface Server {
  ID: string;
  Name: string;
  Address: string;
  SerfStatus: string;
  Version: string;
  Leader: boolean;
  LastContact: string;
  LastIndex: number;
  Healthy: boolean;
  Voter: boolean;
}

interface Autopilot {
  CleanupDeadServers: boolean;
  LastContactThreshold: string;
  MaxTrailingLogs: number;
  ServerStabilizationTime: string;
}

interface Scheduler {
  SchedulerConfig: {
    SchedulerAlgorithm: string;
    MemoryOversubscriptionEnabled: boolean;
    RejectJobRegistration: boolean;
    PauseEvalBroker: boolean;
    IgnoreOutsideLoad?: boolean;
  };
}

const EVERY_MS = 5000;

export function Health() {
  const live = useServerReport<Server>();
  const autopilot = useLive<Autopilot>("/v1/operator/autopilot/configuration", ["Operator"]);
  const scheduler = useLive<Scheduler>("/v1/operator/scheduler/configuration", ["Operator"]);
  const status = useLive<ClusterStatus>("/v1/cluster/status", []);
  useEvery(status, EVERY_MS * 6);
  const rules = scheduler.data?.SchedulerConfig;
  return (
    <>
      <Loaded live={live}>{(report) => <Peers report={report} isStale={Boolean(live.error)} agents={status.data?.Servers ?? []} done={live.reload} />}</Loaded>
      <div class="columns wide">
        {live.error?.status !== 403 && <Lifecycle live={status} />}
        {autopilot.data && (
          <Box title="Autopilot">
            <Facts
              facts={[
                ["Remove dead servers", autopilot.data.CleanupDeadServers ? "automatically" : "manually"],
                ["Last contact threshold", autopilot.data.LastContactThreshold],
                ["Maximum trailing log entries", autopilot.data.MaxTrailingLogs],
                ["Stabilization time", autopilot.data.ServerStabilizationTime],
              ]}
            />
          </Box>
        )}
        {rules && (
          <Box title="Scheduler">
            <Facts
              facts={[
                ["Algorithm", rules.SchedulerAlgorithm],
                ["Memory oversubscription", rules.MemoryOversubscriptionEnabled ? "on" : "off"],
                ["Outside load", rules.IgnoreOutsideLoad ? "ignored" : "avoided"],
                ["Job submission", rules.RejectJobRegistration ? "management tokens only" : "open"],
                ["Scheduling", rules.PauseEvalBroker ? "paused" : "active"],
              ]}
            />
          </Box>
        )}
      </div>
    </>
  );
}

function Peers({ report, isStale, agents, done }: { report: ServerReport<Server>; isStale: boolean; agents: AgentStatus[]; done: () => void }) {
  const peers = report.Servers ?? [];
  const region = peers[0]?.Name.slice(hostOf(peers[0]).length) ?? "";
  const unknown = { SerfStatus: "failed", Version: "", Leader: false, LastContact: "–", LastIndex: 0, Healthy: false, Voter: false };
  const missing = (report.MissingServers ?? []).map((server) => ({ ...server, ...unknown, Name: server.Name + region }));
  const servers: Server[] = [...peers, ...missing];
  const isPeer = (server: Server) => peers.includes(server);
  const agentOf = (server: Server) => agents.find((one) => one.ID === server.ID);
  const { healthy, total } = serverCounts(report);
  const advice = hasQuorum(report) ? "If a host will not return, run `nomadpy cluster replace HOST USER@NEW`." : QUORUM_ADVICE;
  // Every change to the peers goes through the leader.
  const canChange = !isStale && hasQuorum(report) && peers.some((peer) => peer.Leader);
  return (
    <>
      {!isStale && (
        <p class="notice">
          <Mark tone={healthy < total ? "bad" : report.FailureTolerance || total === 1 ? "good" : "warning"} />
          <span>
            {serverSummary(report)} {servers.some((server) => server.SerfStatus === "failed") && <WithCode text={advice} />}
          </span>
        </p>
      )}
      <Table
        what="server"
        rows={servers}
        rowKey={(server) => server.ID}
        order="Name"
        columns={[
          {
            title: "Name",
            cell: (server) => (
              <>
                <b>{server.Name}</b>
                <div class="hint">{server.Address}</div>
              </>
            ),
            sort: (server) => server.Name,
          },
          {
            title: "Status",
            cell: (server) => isStale ? <Status status="unknown" /> : <Status status={server.Healthy ? "healthy" : server.SerfStatus === "alive" ? "unhealthy" : server.SerfStatus} tone={server.Healthy ? "good" : "bad"} />,
            sort: (server) => Number(server.Healthy),
          },
          { title: "Role", cell: (server) => (server.Leader ? "leader" : server.Voter ? "follower" : isPeer(server) ? "non-voter" : "removed from Raft"), sort: (server) => Number(server.Leader) },
          { title: "Version", cell: (server) => agentOf(server)?.Version ?? server.Version, minor: true },
          { title: "Certificate expires", cell: (server) => agentOf(server) && <Expiry time={agentOf(server)?.Expiry?.Certificate} />, minor: true },
          { title: "Last contact", cell: (server) => (server.Leader || (server.SerfStatus !== "alive" && server.LastContact === "0s") ? "–" : server.LastContact.replace(/^(\d{4,})ms$/, (_text, ms) => duration(ms / 1000))), right: true, extra: true },
          { title: "Last index", cell: (server) => (isPeer(server) ? server.LastIndex.toLocaleString("en") : "–"), sort: (server) => server.LastIndex, right: true, extra: true },
          {
            title: "Actions",
            silent: true,
            right: true,
            cell: (server) => canChange && isPeer(server) && !server.Leader && <PeerActions server={server} done={done} />,
          },
        ]}
      />
    </>
  );
}

function PeerActions({ server, done }: { server: Server; done: () => void }) {
  return (
    <div class="row-actions">
      {server.Healthy && server.Voter && (
        <Action
          label="Make leader"
          needs="management"
          name={`Make ${server.Name} the leader`}
          ask={`Make ${server.Name} the leader?`}
          run={async () => {
            await put(withQuery("/v1/operator/raft/transfer-leadership", { id: server.ID }));
            done();
            return `Transferring leadership to ${server.Name}`;
          }}
        >
          <p>Writes will pause briefly. Running tasks are not affected.</p>
        </Action>
      )}
      {!server.Healthy && (
        <Action
          label="Remove"
          needs="management"
          name={`Remove ${server.Name}`}
          danger
          ask={`Remove ${server.Name}?`}
          run={async () => {
            await remove(withQuery("/v1/operator/raft/peer", { id: server.ID }));
            done();
            return `Removed ${server.Name}`;
          }}
        >
          <p>Remove a server only if it is permanently gone. It will no longer count toward the quorum.</p>
        </Action>
      )}
    </div>
  );
}
