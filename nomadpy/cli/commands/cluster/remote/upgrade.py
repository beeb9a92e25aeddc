"""`cluster upgrade`: switch one host at a time to another version.

Progress is read from the hosts and the cluster, so any machine can resume an interrupted upgrade.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from pathlib import PurePosixPath

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.monitoring.command_lock import CommandLock
from nomadpy.cli.commands.cluster.remote.hosts import (
    Connections,
    Host,
    api,
    confirm,
    in_parallel,
    lasting_problem,
    load_bundle,
    maintenance_lock,
    timeout_of,
)
from nomadpy.cli.commands.cluster.remote.servers import server_health, step_down, unhealthy_servers
from nomadpy.cli.commands.operator import snapshot
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.flags import UsageError
from nomadpy.cli.core.hints import proposed
from nomadpy.cli.core.output import say, short, warn
from nomadpy.provisioning import inventory
from nomadpy.provisioning.bundle import Bundle
from nomadpy.provisioning.host import packages
from nomadpy.provisioning.inventory import Member
from nomadpy.provisioning.maintenance import announced_restart

_RESUME = "Fix the problem and rerun this command to resume."


def upgrade_hosts(call: Call) -> None:
    """Upgrade to this CLI's version, or go back to the one that -to names."""
    timeout_s = timeout_of(call, "3m")
    if "to" in call.options.given and (not call.options.text("to") or call.options.text("wheels")):
        raise UsageError("-to requires a version, and cannot be combined with -wheels")
    client = api(call)
    bundle = None if call.options.text("to") else load_bundle(call)
    version = bundle.version if bundle else call.options.text("to")
    with maintenance_lock(call, client) as lock, Connections(call) as connections:
        members = inventory.members(client)
        hosts = connections.open_all(call.operands, members)
        rollout = _Rollout(client, members, bundle, version, timeout_s)
        if pending := rollout.ordered([host for host in hosts if not rollout.is_done(host)]):
            if not confirm(call, rollout.plan(pending)):
                return
            _save_snapshot(call)
            rollout.run(pending, lock)
    say(
        f"{', '.join(host.agent['name'] for host in hosts)}: {'now' if pending else 'already'} on {version}"
    )
    _report_next_step(client, {member_id for host in hosts for member_id in host.ids})


def _missing_packages(host: Host) -> list[str]:
    """Clients need rsync for volume replicas. An operator may have left out their other packages on purpose."""
    needs_rsync = host.agent["node_id"] and "rsync" in host.facts["missing_for_client"]
    return [*host.facts["missing_for_install"], *(["rsync"] if needs_rsync else [])]


class _Rollout:
    """bundle: what to install, or None to use the copy of `version` that each host already has."""

    def __init__(
        self,
        client: Client,
        members: Sequence[Member],
        bundle: Bundle | None,
        version: str,
        timeout_s: float,
    ) -> None:
        self._client, self._members = client, members
        self._bundle, self._version, self._timeout_s = bundle, version, timeout_s
        servers = inventory.cluster_status(client)["Servers"]
        self._voters = {server["ID"] for server in servers if server["Voter"]}

    def is_done(self, host: Host) -> bool:
        target = self._installed_target(host)
        return (
            host.agent["environment"] == target
            and not host.facts["is_unconfirmed"]
            and self._running_version(host) == host.facts["versions"][target]
        )

    def ordered(self, hosts: Sequence[Host]) -> list[Host]:
        """Put an interrupted host first. Clients are never newer than the servers, and the leader is the last server."""
        servers = inventory.cluster_status(self._client)["Servers"]
        leaders = {server["ID"] for server in servers if server["Leader"]}
        return sorted(
            hosts,
            key=lambda host: (
                not host.facts["is_unconfirmed"],
                bool(host.agent["server_id"]) != bool(self._bundle),
                host.agent["server_id"] in leaders,
            ),
        )

    def plan(self, hosts: Sequence[Host]) -> list[str]:
        lines = [
            "Save a snapshot on this machine. It has the cluster's secrets, and stays until you delete it"
        ]
        if self._bundle:
            lines += [
                f"{host.destination}: {packages.plan(missing, supported=host.facts['has_apt'])}"
                for host in hosts
                if (missing := _missing_packages(host))
            ]
            lines.append(f"Install nomadpy {self._version} next to the running version")
        lines.append("Validate each host's configuration, and then restart one agent at a time:")
        lines += [
            f"  {host.agent['name']} ({host.destination}): {self._running_version(host)} -> {self._version}"
            for host in hosts
        ]
        if self._bundle:
            lines.append(
                'A new version can affect running jobs, so first read "Version notes" in docs/guide/upgrade.md'
            )
        if sum(member.is_server for member in self._members) < 3:
            lines.append("With fewer than three servers, the API is unavailable while one restarts")
        return lines

    def run(self, hosts: Sequence[Host], lock: CommandLock) -> None:
        log_format = inventory.cluster_status(self._client)["Upgrade"]["LogFormat"]
        try:
            environments = in_parallel(lambda host: self._prepare(host, log_format), hosts)
        except CliError as error:
            raise CliError(f"{error}\nNo agent was restarted. {_RESUME}") from error
        pending = dict(zip(hosts, environments, strict=True))
        while pending:
            host = self.ordered(list(pending))[0]  # Leadership can move at any time.
            try:
                lock.confirm()
                self._switch(host, pending.pop(host))
            except CliError as error:
                done = len(hosts) - len(pending) - 1
                raise CliError(
                    f"{error}\nThe upgrade stopped after {done} of {len(hosts)} hosts. {_RESUME}"
                ) from error

    def _running_version(self, host: Host) -> str:
        return next(member.version for member in self._members if member.id in host.ids)

    def _installed_target(self, host: Host) -> str:
        if self._bundle:
            return host.environment(self._bundle.name)
        installed: dict[str, str] = host.facts["versions"]
        paths = [
            path
            for path, version in installed.items()
            if self._version in (version, PurePosixPath(path).name)
        ]
        if len(paths) != 1:
            choices = "".join(f"\n  {version} in {path}" for path, version in installed.items())
            raise CliError(
                f"{host.destination} has {len(paths) or 'no'} copies of {self._version}. "
                f"Pass one of these versions or directory names to -to:{choices}"
            )
        return paths[0]

    def _prepare(self, host: Host, log_format: int) -> str:
        host.remember()
        environment = self._installed_target(host)
        if self._bundle and not environment:
            try:
                host.install_packages(_missing_packages(host))
            except CliError as error:
                if host.facts["missing_for_install"]:
                    raise
                host.report(f"Volume replicas are unavailable until you install rsync: {error}")
            environment = host.install(self._bundle)
        host.call("validate", environment=environment, log_format=log_format)
        return environment

    def _switch(self, host: Host, environment: str) -> None:
        client, timeout_s = self._client, self._timeout_s
        # Restarting a server while another is unhealthy could cost the quorum.
        if problem := lasting_problem(lambda: unhealthy_servers(client, host.ids), timeout_s):
            raise CliError(f"Did not restart {host.destination}: {problem}.")
        # Step down first, because the next leader is already upgraded and supports the announcement.
        step_down(client, host)
        name = host.agent["name"]
        # The grace period leaves time for a rollback.
        with announced_restart(client, name, 2 * timeout_s, keeps_tasks=True) as is_recorded:
            if host.agent["node_id"] and not is_recorded:
                host.report(
                    "The current leader cannot wait for this restart. If it takes over 10 seconds, tasks may be rescheduled"
                )
            self._restart(host, environment)

    def _restart(self, host: Host, environment: str) -> None:
        timeout_s = self._timeout_s
        drivers, before = self._healthy_drivers(host), self._allocations(host)
        version = host.facts["versions"].get(environment, self._version)
        host.call("activate", environment=environment, agent=host.agent, timeout_s=timeout_s)
        problem = lasting_problem(lambda: self._problem(host, version, drivers), timeout_s)
        if problem := problem or self._lost_allocations(host, before):
            outcome = host.call("roll_back", agent=host.agent, timeout_s=timeout_s)
            raise CliError(f"{host.destination} failed its health check: {problem}. {outcome}")
        host.call("confirm")
        host.report(f"Healthy on {version}")

    def _problem(self, host: Host, version: str, drivers: set[str]) -> str:
        """Return what the cluster finds wrong with a restarted host, or ""."""
        members = inventory.members(self._client)
        if set(host.ids) - {m.id for m in members if m.is_up and m.version == version}:
            return f"the cluster does not report it as running {version}"
        if lost := drivers - self._healthy_drivers(host):
            return f"these drivers are no longer healthy: {', '.join(sorted(lost))}"
        for server in server_health(self._client):
            # Autopilot removes a server that restarts slowly, which then rejoins without a vote at first.
            lost_vote = server["ID"] in self._voters and not server["Voter"]
            if server["ID"] in host.ids and (lost_vote or not server["Healthy"]):
                return "its server has not caught up with the leader"
        return ""

    def _healthy_drivers(self, host: Host) -> set[str]:
        if not host.agent["node_id"]:
            return set()
        node = self._client.get(f"/v1/node/{host.agent['node_id']}", doing="querying the node")
        return {name for name, driver in (node["Drivers"] or {}).items() if driver["Healthy"]}

    def _allocations(self, host: Host) -> dict[str, str]:
        """Return the status of each long-running allocation. Batch work can fail at any time, for its own reasons."""
        if not host.agent["node_id"]:
            return {}
        path = f"/v1/node/{host.agent['node_id']}/allocations"
        allocs = self._client.get(path, doing="querying allocations")
        return {
            f"{alloc['Name']} ({short(alloc['ID'])})": alloc["ClientStatus"]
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


def _save_snapshot(call: Call) -> None:
    # It contains secrets, so it stays out of the working directory, which may be a repository or a build context.
    cluster_id = inventory.cluster_status(call.client)["ClusterID"]
    name = f"before-upgrade-{short(cluster_id)}-{time.strftime('%Y%m%d-%H%M%S')}.snap"
    snapshot.save.function(
        Call(call.options, [str(inventory.private_directory("snapshots") / name)])
    )


def _report_next_step(client: Client, handled: set[str]) -> None:
    members = inventory.members(client)
    versions = {member.version for member in members if member.id in handled}
    if names := sorted({member.name for member in members if member.version not in versions}):
        warn(
            f"Warning: these hosts are down or were not selected, and run another version: {', '.join(names)}"
        )
    if inventory.cluster_status(client)["Upgrade"]["State"] == "pending":
        finalize = proposed(client.settings, "cluster finalize", namespace="")
        say(
            "The log format is unchanged, so you can still go back with -to VERSION. To enable the new features, run\n"
            f"`{finalize}`, which cannot be undone. `nomadpy cluster status` shows when the cluster will do that on its own."
        )
