"""Make the surviving servers a cluster after a lost quorum, and recover the lost hosts' volumes."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from nomadpy.api_client.errors import CliError
from nomadpy.api_client.views import view
from nomadpy.local import backups
from nomadpy.models.cluster.cluster_status import ClientStatus, ClusterStatus, ServerStatus
from nomadpy.models.cluster.hosts import HostAgent
from nomadpy.models.cluster.operator import MissingServer
from nomadpy.provisioning import inventory, maintenance, replacement
from nomadpy.provisioning.inventory import Member
from nomadpy.provisioning.recovery_forecast import forecast, gap_warnings
from nomadpy.provisioning.remote.facts import HostFacts
from nomadpy.provisioning.remote.former_addresses import close_firewalls
from nomadpy.provisioning.remote.lost_host import LostHost, require_silent, wait_for_jobs
from nomadpy.provisioning.remote.operation import (
    ClusterOperation,
    HostOptions,
    indented,
    lasting_problem,
)
from nomadpy.provisioning.remote.saved_contexts import context_lost_its_server, repair_context
from nomadpy.provisioning.remote.servers import (
    READY_S,
    server_health,
    tolerance_warning,
    tolerated_failures,
)
from nomadpy.provisioning.replacement import OldHost, UnknownHostError
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.printable import one_line

_DOWN_S = 30


@dataclass(frozen=True, kw_only=True)
class RecoverOptions(HostOptions):
    """lost: host names, addresses or IDs. timeout_s: how long recovered jobs have to become healthy."""

    lost: Sequence[str]
    timeout_s: float = 600


class RecoverPlan(NamedTuple):
    """volumes: by the name of each lost host. restarts: the survivors' hosts, unless the cluster already has a leader.

    copies: the step that recovers each volume. warnings: about stacks whose volumes would be from different times.
    """

    volumes: dict[str, list[str]]
    survivors: list[ServerStatus]
    restarts: list[HostFacts]
    copies: Mapping[str, str] = {}
    warnings: Sequence[str] = ()

    def describe(self) -> list[str]:
        """Return the plan's lines."""
        lines = []
        if self.restarts:
            lines = indented(
                ", ".join(host.agent.name for host in self.restarts),
                [
                    "Restart the agent without the lost servers. Its tasks keep running",
                    "Changes to jobs and variables that reached only the lost servers are lost",
                ],
            )
        for name, volumes in self.volumes.items():
            steps = [self.copies.get(volume, f"Recover the volume {volume}") for volume in volumes]
            steps.append("Revoke its certificate permanently")
            lines += indented(f"{name} (it must be powered off, and stay off)", steps)
        lines += map(one_line, self.warnings)
        if any(self.volumes.values()):
            lines.append("Each copy is checked and shown for confirmation before it is used")
        return lines + tolerance_warning(sum(server.voter for server in self.survivors))


def surviving_servers(servers: Sequence[ServerStatus], lost: Sequence[str]) -> list[ServerStatus]:
    """lost: names or IDs. Pure. Raises CliError if a lost server is connected, or if no voter would remain."""
    for server in servers:
        if _is_lost(server, lost) and server.status == "alive":
            raise CliError(f"{server.name} is connected to the cluster, so nothing was changed.")
    survivors = [server for server in servers if not _is_lost(server, lost)]
    if not any(server.voter for server in survivors):
        raise CliError("No voting server would remain. Use `nomadpy cluster restore` instead.")
    return survivors


def _is_lost(server: ServerStatus, lost: Sequence[str]) -> bool:
    return server.id in lost or server.name in lost


def known_agents(status: ClusterStatus, members: Sequence[Member]) -> list[HostAgent]:
    """Return the agents that a server can list without a leader. Pure."""
    agents = [
        HostAgent(
            id=row.id, name=row.name, role="server" if row.is_server else "client", online=row.is_up
        )
        for row in members
    ]
    return agents + [
        HostAgent(id=row.id, name=row.name, role="server", online=False)
        for row in status.missing_servers
    ]


def peers_file(survivors: Sequence[ServerStatus]) -> str:
    """Return the text of peers.json. The new Raft cluster's ID is derived from it, so a rerun must produce the same text."""
    peers = [
        {"id": server.id, "address": server.address, "non_voter": not server.voter}
        for server in sorted(survivors, key=lambda server: server.id)
    ]
    return json.dumps(peers)


def check_quorum_is_lost(status: ClusterStatus, lost: Sequence[str]) -> None:
    """Raise CliError unless these hosts exist, and their loss explains why there is no leader. Pure."""
    agents: list[ServerStatus | MissingServer | ClientStatus] = [
        *status.servers,
        *status.missing_servers,
        *(status.clients or ()),
    ]
    known = {key for agent in agents for key in (agent.name, agent.id)}
    for name in lost:
        if name not in known:
            raise CliError(f'No host is named "{name}". See `nomadpy cluster status`.')
    voters = [server for server in status.servers if server.voter]
    remaining = [server.name for server in voters if not _is_lost(server, lost)]
    if tolerated_failures(len(voters), len(remaining)) >= 0:
        raise CliError(
            f"Nothing was changed, because {', '.join(remaining)} can elect a leader. "
            "Start their agents, or run `nomadpy doctor` on them."
        )


class Recover(ClusterOperation[RecoverOptions]):
    """See `Operation`. It takes no lock, because that would need a quorum."""

    def plan(self) -> RecoverPlan:
        """Check that the lost hosts do not respond, and that every other server's host does."""
        client = self.client
        status = self._status()
        members = inventory.members(client, stale=True)
        # Revoking needs the same rights, so a token without them fails before any change.
        if client.get("/v1/acl/token/self", {"stale": "true"})["Type"] != "management":
            raise CliError("Recovering a cluster requires a management token.")
        self._identify_lost_hosts(status, members)
        survivors = surviving_servers(status.servers, self._lost_keys)
        for old in self._lost:
            self._require_silent([member for member in members if member.id in old.ids])
        restarts = [] if status.leader else self._open_survivors(status, survivors, members)
        names = {old.node_id: old.name for old in self._lost if old.node_id}
        forecasts = forecast(client, names.keys(), SystemClock.now_ns())
        volumes: dict[str, list[str]] = {
            name: [] for name in (*(old.name for old in self._lost), *self._unlisted)
        }
        copies = {}
        for row in forecasts:
            if row.volume.node_id in names:
                volumes[names[row.volume.node_id]].append(row.title)
                copies[row.title] = row.describe()
        return RecoverPlan(volumes, survivors, restarts, copies, gap_warnings(forecasts))

    def apply(self, plan: RecoverPlan) -> None:
        """Restore the quorum, recover the volumes, revoke the lost hosts, and wait for the recovered jobs."""
        if plan.restarts:
            self._restore_quorum(plan)
        self._leave_lost_servers(plan.survivors[0])
        lost_hosts = self._declare_lost()
        fence_result = self._fence_backups(lost_hosts)
        members, failures = inventory.members(self.client), []
        former_addresses = set[str]()
        for host in lost_hosts:
            remaining = host.recover_volumes([], is_last_chance=True)
            failures += remaining
            if not remaining:  # Otherwise, repairing this host may be the only way to its data.
                host.revoke()
                former_addresses |= {m.address for m in members if m.id in host.identity.ids}
        close_firewalls(self.client, self.hosts, former_addresses, self.progress)
        advice = indented(
            "To replace the lost hosts and their database members, run:",
            (
                f"nomadpy cluster replace {name} USER@NEW"
                for name in (host.identity.name for host in lost_hosts)
            ),
        )
        if failures:
            raise CliError(
                "\n".join(["The cluster has a leader.", *failures, fence_result, *advice])
            )
        jobs = {job for host in lost_hosts for job in host.jobs}
        wait_for_jobs(self.client, jobs, self.options.timeout_s, "The cluster has a leader")
        result = (
            "Recovered the cluster. Remove the lost hosts' addresses from your DNS records.\n"
            f"Delete those machines. {fence_result}"
        )
        self.progress.report("\n".join([result, *advice]))

    def _fence_backups(self, hosts: Sequence[LostHost]) -> str:
        """Mark the lost servers in the bucket, and return what happens if they form a quorum of their own."""
        risk = "If the lost hosts boot together, they run your jobs"
        server_ids = [host.identity.server_id for host in hosts if host.identity.server_id]
        try:
            if not (server_ids and backups.overview(self.client).policy.url):
                return f"{risk}, and write to any backup location that those use."
            backups.retire_servers(self.client, server_ids)
        except CliError as error:
            self.progress.warn(f"Warning: {error}\nTo try that again, rerun this command.")
            return f"{risk} and write to your backups."
        return f"{risk}, but they find a marker in the bucket, leave its backups alone, and raise an alert."

    def _status(self) -> ClusterStatus:
        return view(ClusterStatus, inventory.cluster_status(self.client))

    def _require_silent(self, roles: Sequence[Member]) -> None:
        for login, role in {self.hosts.login(role): role for role in roles}.items():
            ids = (role.id, "") if role.is_server else ("", role.id)
            require_silent(self.client, self.hosts, OldHost(role.name, *ids), login)

    def _open_survivors(
        self, status: ClusterStatus, survivors: Sequence[ServerStatus], members: Sequence[Member]
    ) -> list[HostFacts]:
        by_id = {member.id: member for member in members if member.is_server}
        hosts = []
        for server in survivors:
            try:
                host = self.hosts.open(self.hosts.login(by_id[server.id]))
            except CliError as error:
                raise CliError(
                    f"{error}\nIf {server.name} is lost too, add its name to this command."
                ) from error
            if host.agent.server_id != server.id:
                raise CliError(
                    f"{host.destination} does not run {server.name} as nomadpy.service, so nothing was changed."
                )
            hosts.append(host)
        # After an interruption, a server that has already restarted no longer lists the lost ones.
        peers = peers_file(survivors)
        pending = [
            host.facts
            for host in hosts
            if not host.call("peers_were_applied", raft_dir=host.agent.raft_dir, peers=peers)
        ]
        if 0 < len(pending) < len(hosts):
            return pending
        check_quorum_is_lost(status, self._lost_keys)
        return [host.facts for host in hosts]

    def _restore_quorum(self, plan: RecoverPlan) -> None:
        # The confirmation may have taken long enough for a host to return.
        status = self._status()
        surviving_servers(status.servers, self._lost_keys)
        if status.leader:
            return
        peers = peers_file(plan.survivors)
        for host in map(self.hosts.of, plan.restarts):
            host.report("Restarting the agent without the lost servers")
            host.call("restart_with_peers", raft_dir=host.agent.raft_dir, peers=peers)

        def election_problem() -> str:
            has_leader = self._status().leader and server_health(self.client)
            return "" if has_leader else "they have not elected a leader"

        if problem := lasting_problem(election_problem, READY_S):
            raise CliError(
                f"The servers were restarted, but {problem}. "
                "Check `journalctl -u nomadpy` on them, and rerun this command."
            )
        self.progress.report("The cluster has a leader again")

    def _leave_lost_servers(self, survivor: ServerStatus) -> None:
        """If the lost servers return, they form a cluster of their own, which the context must not reach."""
        self.client.locate()
        if context_lost_its_server(self.client):
            member = next(row for row in inventory.members(self.client) if row.id == survivor.id)
            repair_context(self.client, self.hosts.open_member(member))

    @property
    def _lost_keys(self) -> list[str]:
        return [*(agent_id for old in self._lost for agent_id in old.ids), *self._unlisted]

    def _identify_lost_hosts(self, status: ClusterStatus, members: Sequence[Member]) -> None:
        """Resolve the user's names once, because a server loses the name that it had in Raft when the quorum is restored."""
        self._lost: list[OldHost] = []
        # After an interruption, a survivor that has already restarted no longer lists the lost servers.
        self._unlisted: list[str] = []
        if status.leader:
            self._lost = self._find_hosts(self.options.lost)
            return
        agents = known_agents(status, members)
        for wanted in self.options.lost:
            try:
                old = replacement.find_old_host(wanted, agents, members, (), ())
            except UnknownHostError:
                self._unlisted.append(wanted)
            else:
                if old not in self._lost:
                    self._lost.append(old)

    def _find_hosts(self, wanted: Sequence[str]) -> list[OldHost]:
        agents = maintenance.survey(self.client).agents
        members = inventory.members(self.client)
        revocations = inventory.revocations(self.client)
        found = (replacement.find_old_host(key, agents, members, revocations, ()) for key in wanted)
        return list(dict.fromkeys(found))

    def _current_lost_hosts(self) -> list[OldHost]:
        """The leader also knows the servers that the survivors had already dropped."""
        keys = [*(old.ids[-1] for old in self._lost), *self._unlisted]
        server_ids = {old.node_id: old.server_id for old in self._lost if old.node_id}
        return [
            old._replace(server_id=server_ids.get(old.node_id) or old.server_id)
            for old in self._find_hosts(keys)
        ]

    def _declare_lost(self) -> list[LostHost]:
        """Mark every lost node as down before any recovery, so that none is chosen as a target."""
        client = self.client
        hosts = self._current_lost_hosts()

        def mark_down() -> str:
            up = {member.id for member in inventory.members(client) if member.is_up}
            for old in hosts:
                if old.node_id in up:
                    client.put(
                        f"/v1/node/{old.node_id}/lost", {}, doing=f"marking {old.name} as lost"
                    )
            return ""

        # A new leader needs a moment to tell which nodes respond.
        if problem := lasting_problem(mark_down, _DOWN_S):
            raise CliError(f"The cluster has a leader, but no volume was recovered. {problem}.")
        return [LostHost(client, old, self.progress) for old in hosts]
