"""Switch one host at a time to another version."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import PurePosixPath
from typing import NamedTuple

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.routes.nodes import read_node
from nomadpy.api_client.settings import format_command
from nomadpy.api_client.views import view
from nomadpy.fsm.formats import HIGHEST
from nomadpy.local import snapshot_keys
from nomadpy.local.snapshots import save_snapshot
from nomadpy.models.cluster.cluster_status import ClusterStatus, ServerStatus
from nomadpy.provisioning import inventory, upgrade_snapshots
from nomadpy.provisioning.changed_behavior import describe_changes, running_jobs
from nomadpy.provisioning.host import packages
from nomadpy.provisioning.inventory import Member
from nomadpy.provisioning.maintenance import announced_restart
from nomadpy.provisioning.remote.facts import HostFacts
from nomadpy.provisioning.remote.hosts import Host, in_parallel
from nomadpy.provisioning.remote.operation import ClusterOperation, InstallOptions, lasting_problem
from nomadpy.provisioning.remote.quorum import quorum_problem
from nomadpy.provisioning.remote.servers import server_health, step_down, unhealthy_servers
from nomadpy.provisioning.remote.setup import load_bundle, must_compile_policies
from nomadpy.provisioning.supported_clusters import require_supported

_RESUME = "Fix the problem and rerun this command to resume."


@dataclass(frozen=True, kw_only=True)
class UpgradeOptions(InstallOptions):
    """hosts: none for all. to: an installed version to go back to, instead of this one. timeout_s: for each host."""

    hosts: Sequence[str] = ()
    to: str = ""
    timeout_s: float = 180
    force: bool = False
    """After the timeout, restart an agent although a server is down."""


class Target(NamedTuple):
    """bundle: the name of the directory to install, or "" to use the copy of `version` that each host already has."""

    version: str
    bundle: str = ""


class Switch(NamedTuple):
    """One host's upgrade. environment: the target's path, or "" if it is not installed yet."""

    host: HostFacts
    running: str
    environment: str
    packages: list[str]


class UpgradePlan(NamedTuple):
    """switches: in order, for those of `hosts` that do not run the target yet. changes: see `describe_changes`."""

    target: Target
    hosts: Sequence[HostFacts]
    switches: list[Switch]
    servers: Sequence[ServerStatus]
    changes: Sequence[str] = ()

    def describe(self) -> list[str]:
        """Return the plan's lines."""
        version, bundle = self.target
        lines = ["Save an encrypted snapshot on this machine, until the upgrade is finalized"]
        if bundle:
            lines += [
                f"{host.destination}: {packages.plan(missing, supported=host.has_apt)}"
                for host, _, _, missing in self.switches
                if missing
            ]
            lines.append(f"Install nomadpy {version} next to the running version")
        lines.append("Validate each host's configuration, and then restart one agent at a time:")
        lines += [
            f"  {host.agent.name} ({host.destination}): {running} -> {version}"
            for host, running, _, _ in self.switches
        ]
        lines += self.changes
        if bundle:
            lines.append("The release notes have the other changes, and their upgrade steps")
        if len(self.servers) < 3:
            lines.append("With fewer than three servers, the API is unavailable while one restarts")
        return lines


def make_plan(
    target: Target,
    hosts: Sequence[HostFacts],
    members: Sequence[Member],
    servers: Sequence[ServerStatus],
) -> UpgradePlan:
    """Pure. Raises CliError if a host lacks the version to go back to."""
    switches = []
    for host in hosts:
        running = next(member.version for member in members if member.id in host.ids)
        path = (
            host.environment(target.bundle) if target.bundle else _only_copy(host, target.version)
        )
        if host.agent.environment != path or host.is_unconfirmed or running != host.versions[path]:
            switches.append(Switch(host, running, path, _missing_packages(host)))
    return UpgradePlan(target, hosts, ordered(switches, target, servers), servers)


def ordered(
    switches: Sequence[Switch], target: Target, servers: Sequence[ServerStatus]
) -> list[Switch]:
    """Put an interrupted host first. Clients are never newer than the servers, and the leader is the last server."""
    leaders = {server.id for server in servers if server.leader}

    def position(switch: Switch) -> tuple[bool, bool, bool]:
        server_id = switch.host.agent.server_id
        return (
            not switch.host.is_unconfirmed,
            bool(server_id) != bool(target.bundle),
            server_id in leaders,
        )

    return sorted(switches, key=position)


def _only_copy(host: HostFacts, wanted: str) -> str:
    paths = [
        path
        for path, version in host.versions.items()
        if wanted in (version, PurePosixPath(path).name)
    ]
    if len(paths) != 1:
        choices = "".join(f"\n  {version} in {path}" for path, version in host.versions.items())
        raise CliError(
            f"{host.destination} has {len(paths) or 'no'} copies of {wanted}. "
            f"Pass one of these versions or directory names to -to:{choices}"
        )
    return paths[0]


def _missing_packages(host: HostFacts) -> list[str]:
    """Clients need rsync for volume replicas. An operator may have left out their other packages on purpose."""
    needs_rsync = host.agent.node_id and "rsync" in host.missing_for_client
    return [*host.missing_for_install, *(["rsync"] if needs_rsync else [])]


class Upgrade(ClusterOperation[UpgradeOptions]):
    """See `Operation`."""

    def plan(self) -> UpgradePlan:
        """Take the lock, and inspect the hosts."""
        bundle = self._bundle = (
            None if self.options.to else load_bundle(self.options.wheels, self.progress)
        )
        self.take_lock()
        members = inventory.members(self.client)
        hosts = [host.facts for host in self.hosts.open_all(self.options.hosts, members)]
        target = Target(bundle.version, bundle.name) if bundle else Target(self.options.to)
        status = self._status()
        if bundle:
            require_supported(status)
        plan = make_plan(target, hosts, members, status.servers)
        # Once the upgrade is finalized, the changes have already taken effect.
        if bundle and plan.switches and status.upgrade.log_format < HIGHEST:
            plan = plan._replace(changes=describe_changes(running_jobs(self.client)))
        return plan

    def apply(self, plan: UpgradePlan) -> None:
        """Save a snapshot, prepare every host, and then restart one at a time."""
        self._version = plan.target.version
        self._voters = {server.id for server in plan.servers if server.voter}
        if plan.switches:
            self._roll_out(plan)
        names = ", ".join(host.agent.name for host in plan.hosts)
        self.progress.report(f"{names}: {'now' if plan.switches else 'already'} on {self._version}")
        if plan.target.bundle:
            snapshot_keys.provide(self.client)
        _report_next_step(self.client, {member_id for host in plan.hosts for member_id in host.ids})

    def _status(self) -> ClusterStatus:
        return view(ClusterStatus, inventory.cluster_status(self.client))

    def _roll_out(self, plan: UpgradePlan) -> None:
        status, by_host = self._status(), {self.hosts.of(row.host): row for row in plan.switches}
        path = upgrade_snapshots.new_path(status.cluster_id, status.upgrade.log_format)
        save_snapshot(Client(self.client.settings), path)
        upgrade_snapshots.delete_finalized(
            self.client, status.cluster_id, status.upgrade.log_format
        )
        self.progress.report(f"State file written to {path}")
        servers = [row.host for row in plan.switches if row.host.agent.server_id and self._bundle]
        self._needs_policies = must_compile_policies(self.client, servers)
        try:
            pending = in_parallel(
                lambda host: self._prepare(host, by_host[host], status.upgrade.log_format),
                list(by_host),
            )
        except CliError as error:
            raise CliError(f"{error}\nNo agent was restarted. {_RESUME}") from error
        for done in range(len(by_host)):
            # Leadership can move at any time.
            switch, *pending = ordered(pending, plan.target, self._status().servers)
            try:
                self.lock.confirm()
                self._switch(self.hosts.of(switch.host), switch.environment)
            except CliError as error:
                raise CliError(
                    f"{error}\nThe upgrade stopped after {done} of {len(by_host)} hosts. {_RESUME}"
                ) from error

    def _prepare(self, host: Host, switch: Switch, log_format: int) -> Switch:
        host.remember()
        environment = switch.environment
        if self._bundle and not environment:
            try:
                host.install_packages(switch.packages)
            except CliError as error:
                if host.facts.missing_for_install:
                    raise
                host.report(f"Volume replicas are unavailable until you install rsync: {error}")
            environment = host.install(
                self._bundle,
                is_server=bool(host.agent.server_id),
                needs_policies=self._needs_policies,
            )
        host.call("validate", environment=environment, log_format=log_format)
        return switch._replace(environment=environment)

    def _switch(self, host: Host, environment: str) -> None:
        client, timeout_s = self.client, self.options.timeout_s
        if problem := lasting_problem(lambda: self._obstacle(host), timeout_s):
            if not self.options.force:
                raise CliError(
                    f"Did not restart {host.destination}: {problem}. "
                    "Start or replace each such server, or pass -force to accept an outage of the API."
                )
            host.report(f"Continuing because of -force, although {problem}")
        step_down(client, host)
        name = host.agent.name
        # The restart, the health check and a rollback can each take the whole timeout.
        with announced_restart(client, name, 3 * timeout_s, keeps_tasks=True):
            self._restart(host, environment)

    def _obstacle(self, host: Host) -> str:
        """A client waits too, because the new version may be what made a server unhealthy."""
        return quorum_problem(self.client, host.facts) or unhealthy_servers(self.client, host.ids)

    def _restart(self, host: Host, environment: str) -> None:
        timeout_s = self.options.timeout_s
        drivers, before = self._healthy_drivers(host), self._allocations(host)
        version = host.facts.versions.get(environment, self._version)
        host.call("activate", environment=environment, agent=host.agent, timeout_s=timeout_s)
        problem = lasting_problem(lambda: self._problem(host, version, drivers), timeout_s)
        if problem := problem or self._lost_allocations(host, before):
            outcome = host.call("roll_back", agent=host.agent, timeout_s=timeout_s)
            raise CliError(f"{host.destination} failed its health check: {problem}. {outcome}")
        host.call("confirm")
        host.report(f"Healthy on {version}")

    def _problem(self, host: Host, version: str, drivers: set[str]) -> str:
        """Return what the cluster finds wrong with a restarted host, or ""."""
        members = inventory.members(self.client)
        if set(host.ids) - {m.id for m in members if m.is_up and m.version == version}:
            return f"the cluster does not report it as running {version}"
        if lost := drivers - self._healthy_drivers(host):
            return f"these drivers are no longer healthy: {', '.join(sorted(lost))}"
        for server in server_health(self.client):
            # Autopilot removes a server that restarts slowly, which then rejoins without a vote at first.
            lost_vote = server.id in self._voters and not server.voter
            if server.id in host.ids and (lost_vote or not server.healthy):
                return "its server has not caught up with the leader"
        return ""

    def _healthy_drivers(self, host: Host) -> set[str]:
        if not host.agent.node_id:
            return set()
        node = read_node(self.client, host.agent.node_id)
        return {name for name, driver in (node.drivers or {}).items() if driver.healthy}

    def _allocations(self, host: Host) -> dict[str, str]:
        """Return the status of each long-running allocation. Batch work can fail at any time, for its own reasons."""
        if not host.agent.node_id:
            return {}
        path = f"/v1/node/{host.agent.node_id}/allocations"
        allocs = self.client.get(path, doing="querying allocations")
        return {
            f"{alloc['Name']} ({alloc['ID'][:8]})": alloc["ClientStatus"]
            for alloc in allocs
            if (alloc.get("Job") or {}).get("Type") not in ("batch", "sysbatch")
        }

    def _lost_allocations(self, host: Host, before: dict[str, str]) -> str:
        lost = [
            f"{name} is {status}"
            for name, status in self._allocations(host).items()
            if before.get(name) == "running" and status in ("failed", "lost")
        ]
        return f"allocations did not survive the restart: {', '.join(lost)}" if lost else ""


def _report_next_step(client: Client, handled: set[str]) -> None:
    members = inventory.members(client)
    versions = {member.version for member in members if member.id in handled}
    if names := sorted({member.name for member in members if member.version not in versions}):
        client.warn(
            f"Warning: these hosts are down or were not selected, and run another version: {', '.join(names)}"
        )
    if inventory.cluster_status(client)["Upgrade"]["State"] == "pending":
        finalize = format_command(client.settings, "cluster finalize", namespace="")
        client.report(
            "The log format is unchanged, so you can still go back with -to VERSION. To enable the new features, run\n"
            f"`{finalize}`, which cannot be undone. `nomadpy cluster status` shows when the cluster will do that on its own."
        )
