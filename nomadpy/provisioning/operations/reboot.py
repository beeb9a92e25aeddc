"""Reboot one host at a time, and continue only when the cluster has recovered."""

import contextlib
import shlex
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from nomadpy.api_client.errors import CliError
from nomadpy.api_client.routes.nodes import list_nodes, read_node
from nomadpy.models.cluster.operator import ServerHealth
from nomadpy.models.cluster.restarts import MAX_GRACE_S
from nomadpy.models.jobs.health import UNHEALTHY
from nomadpy.models.nodes.node import IN_PLACE_FORMAT, Node, is_rebooting
from nomadpy.postgres.hosts import Replicated, replicated_databases
from nomadpy.postgres.operations import switch_over
from nomadpy.postgres.sessions import member_runner
from nomadpy.provisioning import inventory, maintenance
from nomadpy.provisioning.host import power
from nomadpy.provisioning.remote.facts import HostFacts
from nomadpy.provisioning.remote.hosts import Host
from nomadpy.provisioning.remote.operation import ClusterOperation, HostOptions, lasting_problem
from nomadpy.provisioning.remote.outside import serves_sites
from nomadpy.provisioning.remote.quorum import quorum_problem
from nomadpy.provisioning.remote.servers import server_health, step_down
from nomadpy.runtime.printable import one_line

_PROBE_PAUSE_S = 6
"""`ufw limit` blocks an address that opens six SSH connections in 30 seconds."""
_STABLE_POLLS = 5
_SWITCHOVER_ATTEMPTS = 3
_REPORT_POLLS = 20


@dataclass(frozen=True, kw_only=True)
class RebootOptions(HostOptions):
    """The options of `cluster reboot`. hosts: none for all. timeout_s: for each step."""

    hosts: Sequence[str] = ()
    update: bool = False
    if_needed: bool = False
    force: bool = False
    timeout_s: float = 600


class HostReboot(NamedTuple):
    """One host's part in the cluster. primaries: of databases. effects: see `maintenance.interruptions`.

    is_this_machine: the operation runs on it. was_interrupted: an earlier run took it out of service.
    """

    host: HostFacts
    is_this_machine: bool = False
    was_interrupted: bool = False
    primaries: Sequence[str] = ()
    effects: Sequence[str] = ()


class RebootPlan(NamedTuple):
    """reboots: in order."""

    reboots: list[HostReboot]
    update: bool = False
    warnings: Sequence[str] = ()

    def describe(self) -> list[str]:
        """Return the plan's lines."""
        lines = [f"{'Update and reboot' if self.update else 'Reboot'} one host at a time:"]
        for row in self.reboots:
            lines.append(f"  {row.host.agent.name} ({row.host.destination})")
            lines += [f"    {one_line(effect)}" for effect in row.effects]
            if row.primaries:
                lines.append(
                    f"    Writes pause for a switchover: {one_line(', '.join(row.primaries))}"
                )
        return [*lines, *self.warnings]


def make_plan(
    options: RebootOptions,
    reboots: Sequence[HostReboot],
    servers: Sequence[ServerHealth],
    *,
    has_sites: bool = False,
    unhealthy_jobs: Sequence[str] = (),
) -> RebootPlan:
    """Pure. Raises CliError for a host that cannot be rebooted.

    An interrupted host comes first. The leader and then the primaries come last, so that a database switches over once.
    """
    leaders, warnings = {server.id for server in servers if server.leader}, []
    for row in reboots:
        _check(options, row)
    if len(servers) < 3 and any(row.host.agent.server_id for row in reboots):
        warnings.append("With fewer than three servers, the API is unavailable while one reboots")
    if has_sites and any(row.host.agent.node_id for row in reboots):
        warnings.append(
            "Without a load balancer or floating IP, visitors that DNS sends to a rebooting host see errors"
        )
    if names := one_line(", ".join(unhealthy_jobs)):
        warnings.append(f"Already unhealthy, so they may lose their last instance: {names}")

    def position(row: HostReboot) -> tuple[bool, bool, bool]:
        return not row.was_interrupted, bool(row.primaries), row.host.agent.server_id in leaders

    return RebootPlan(sorted(reboots, key=position), options.update, warnings)


def _check(options: RebootOptions, reboot: HostReboot) -> None:
    host = reboot.host
    if reboot.is_this_machine:
        raise CliError(
            f"This command is running on {host.agent.name}, so it would not survive that reboot. "
            "Run it on another machine, or name only the other hosts."
        )
    if host.is_unconfirmed:
        raise CliError(
            f"The upgrade of {host.destination} was interrupted. Finish it first: nomadpy cluster upgrade"
        )
    if options.update and not host.has_apt:
        raise CliError(
            f"-update requires Debian or Ubuntu. Update {host.destination} yourself, and omit it."
        )


class HostRestart[RestartOptionsT: RebootOptions](ClusterOperation[RestartOptionsT]):
    """An operation that stops a host's agent and tasks for a while. not_done: follows the host's name in errors."""

    not_done = "was not rebooted"

    def _inspect(self, hosts: Sequence[Host]) -> Iterator[HostReboot]:
        client = self.client
        nodes, databases = list_nodes(client), replicated_databases(client)
        needs = maintenance.service_dependencies(client)
        for host in hosts:
            reboot = HostReboot(host.facts, host.call("check_boot") == power.boot_id())
            if node := self._node(host):
                allocs = maintenance.live_allocations(client, node.id)
                drains = maintenance.should_drain(node, nodes)
                reboot = reboot._replace(
                    was_interrupted=is_rebooting(node),
                    primaries=[db.database.name for db in databases if db.has_primary_on(node.id)],
                    effects=maintenance.interruptions(allocs, drains=drains, needs=needs),
                )
            yield reboot

    def _cycle(self, host: Host, restart: Callable[[], None]) -> None:
        """Take a host out of service, restart it, and wait until the cluster has recovered."""
        client, name = self.client, host.agent.name
        self.lock.confirm()
        host.remember()
        self._wait(host, self.not_done, lambda: self._obstacle(host), can_force=True)
        node = self._node(host)
        healthy = {
            key
            for key, health in maintenance.service_health(client).items()
            if health.has_healthy_tasks
        }
        is_voter = any(s.voter and s.id in host.ids for s in server_health(client))
        with maintenance.announced_restart(client, name, self.options.timeout_s):
            with contextlib.ExitStack() as out_of_service:
                if node:
                    self._evacuate(host, node, out_of_service)
                if self.options.update:
                    maintenance.announce_restart(client, name, MAX_GRACE_S)
                    host.call("upgrade_packages")
                # Another host may have failed in the meantime.
                self._wait(host, self.not_done, lambda: self._obstacle(host), can_force=True)
                self.lock.confirm()
                maintenance.announce_restart(client, name, self.options.timeout_s)
                step_down(client, host)
                restart()
                self._wait(
                    host, "did not rejoin", lambda: self._absence(host, node, is_voter=is_voter)
                )
            host.report("Back in the cluster. Waiting for its jobs")
            self._wait(
                host,
                "is back, but has not recovered",
                lambda: self._ingress_problem(node) or maintenance.jobs_problem(client, healthy),
                stable_polls=_STABLE_POLLS,
            )
        # Batch work can fail at any time, for its own reasons, so this does not stop the command.
        if failed := maintenance.failed_jobs(client, healthy):
            client.warn(
                one_line(f"Warning: jobs failed while {name} was down: {', '.join(failed)}")
            )
        else:
            host.report("Healthy")

    def _node(self, host: Host) -> Node | None:
        node_id = host.agent.node_id
        return read_node(self.client, node_id) if node_id else None

    def _obstacle(self, host: Host) -> str:
        """Return why the cluster cannot spare the host now, or ""."""
        client = self.client
        for node in maintenance.rebooting_nodes(client):
            if node.id not in host.ids:
                return f"another `cluster reboot` has not finished with {node.name}"
        if problem := quorum_problem(client, host.facts):
            return problem
        databases = (
            db for db in replicated_databases(client) if db.has_member_on(host.agent.node_id)
        )
        return next(filter(None, (database.problem() for database in databases)), "")

    def _evacuate(self, host: Host, node: Node, out_of_service: contextlib.ExitStack) -> None:
        client = self.client
        moves_work = maintenance.should_drain(node, list_nodes(client))
        is_drained = moves_work or (maintenance.may_take_out(node) and self._drains_in_place())
        if moves_work:
            host.report("Moving its work to other hosts")
        if is_drained:
            out_of_service.enter_context(maintenance.drained(client, node, in_place=not moves_work))

        def remaining_work() -> str:
            problem = maintenance.drain_problem(client, node.id) if is_drained else ""
            return problem or maintenance.batch_problem(client, node.id)

        self._wait(host, self.not_done, remaining_work, can_force=True)
        for replicated in replicated_databases(client):
            self._switch_over(host, node, replicated)

    def _drains_in_place(self) -> bool:
        """Servers of the previous release would stop the node's tasks instead."""
        return bool(
            inventory.cluster_status(self.client)["Upgrade"]["LogFormat"] >= IN_PLACE_FORMAT
        )

    def _switch_over(self, host: Host, node: Node, replicated: Replicated) -> None:
        """An attempt fails during a leader election, and may have moved the primary regardless."""
        for attempt in range(1, _SWITCHOVER_ATTEMPTS + 1):
            if not replicated.has_primary_on(node.id) or (
                self.options.force and replicated.problem()
            ):
                return
            host.report(f'Switching over the database "{replicated.database.name}"')
            try:
                switch_over(*replicated, member_runner(replicated.client))
            except CliError as error:
                if attempt == _SWITCHOVER_ATTEMPTS:
                    raise
                host.report(one_line(f"{error} Trying again once the database is healthy"))
                self._wait(
                    host,
                    self.not_done,
                    replicated.problem,
                    can_force=True,
                    stable_polls=_STABLE_POLLS,
                )
            else:
                return

    def _absence(self, host: Host, node: Node | None, *, is_voter: bool) -> str:
        if host.agent.server_id and not any(
            server.id in host.ids and server.healthy and server.voter >= is_voter
            for server in server_health(self.client)
        ):
            return "its server has not caught up with the leader"
        if node is None:
            return ""
        # After a quick reboot, the node's status may still be from before it. Only the new agent can answer this.
        self.client.get("/v1/client/stats", {"node_id": node.id}, doing="contacting its agent")
        return maintenance.node_problem(node, read_node(self.client, node.id))

    def _ingress_problem(self, before: Node | None) -> str:
        if before is None or not maintenance.can_hold_floating_ip(before):
            return ""
        is_ready = maintenance.can_hold_floating_ip(read_node(self.client, before.id))
        return "" if is_ready else "it cannot take over the floating IP"

    def _wait(
        self,
        host: Host,
        failure: str,
        find_problem: Callable[[], str],
        *,
        can_force: bool = False,
        stable_polls: int = 1,
    ) -> None:
        """Wait until there is no problem, and show one that lasts. Raises CliError after the timeout."""
        problems: list[str] = []

        def poll() -> str:
            problems.append(problem := one_line(find_problem()))
            if problem and len(problems) % _REPORT_POLLS == 0:
                host.report(f"Waiting: {problem}")
            if len(problems) < stable_polls:
                return problem or "its health is not confirmed yet"
            return next(filter(None, reversed(problems[-stable_polls:])), "")

        if problem := lasting_problem(poll, self.options.timeout_s):
            if not (can_force and self.options.force):
                advice = " To continue anyway after -timeout, pass -force." if can_force else ""
                raise CliError(f"{host.agent.name} {failure}: {problem}.{advice}")
            self.progress.warn(f"Warning: continuing with {host.agent.name}, although {problem}.")


class Reboot(HostRestart[RebootOptions]):
    """See `Operation`."""

    def plan(self) -> RebootPlan:
        """Take the lock, and inspect the hosts. The plan is empty if none needs a reboot."""
        self.take_lock()
        client = self.client
        survey = maintenance.survey(self.client)
        names = self.options.hosts
        if self.options.if_needed:
            if unchecked := ", ".join(survey.unchecked):
                client.warn(f"Warning: cannot tell whether these hosts need a reboot: {unchecked}")
            if not (names := list(survey.need_reboot)):
                return RebootPlan([])
        online = {agent.name for agent in survey.agents if agent.online}
        if down := ", ".join(sorted({agent.name for agent in survey.agents} - online)):
            client.warn(
                f"Warning: these hosts are down: {down}. If one will not return, use `nomadpy cluster replace`."
            )
        reboots = list(self._inspect(self.hosts.open_all(names, inventory.members(client))))
        health = maintenance.service_health(client)
        return make_plan(
            self.options,
            reboots,
            server_health(client),
            has_sites=serves_sites(client),
            unhealthy_jobs=[
                maintenance.job_name(job)
                for job in health
                if health[job].state in UNHEALTHY and not health[job].has_healthy_tasks
            ],
        )

    def apply(self, plan: RebootPlan) -> None:
        """Reboot the hosts."""
        names = [row.host.agent.name for row in plan.reboots]
        for done, row in enumerate(plan.reboots):
            try:
                host = self.hosts.of(row.host)
                self._cycle(host, partial(self._restart, host, host.call("check_boot")))
            except CliError, KeyboardInterrupt:
                self.progress.warn(
                    f"Stopped after {done} of {len(names)} hosts. To continue, rerun this command for: {shlex.join(names[done:])}"
                )
                raise
        self.progress.report(f"Rebooted {', '.join(names)}.")

    def _restart(self, host: Host, boot: str) -> None:
        def boot_problem() -> str:
            try:
                current = host.probe("reboot", boot=boot)
            except CliError as error:  # A logged-in user can inhibit the reboot for a while.
                host.report(str(error))
                current = boot
            if current not in (None, boot):
                return ""
            time.sleep(_PROBE_PAUSE_S)  # noqa: TID251
            return "it has not shut down" if current else "it does not accept SSH connections"

        host.report("Rebooting")
        self.client.close()  # The connection may lead to this host.
        if problem := lasting_problem(boot_problem, self.options.timeout_s):
            raise CliError(
                f"{host.agent.name} did not finish its reboot: {problem}. Check its console. "
                "If it will not return, use `nomadpy cluster replace`."
            )
