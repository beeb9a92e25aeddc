"""`cluster reboot`: reboot one host at a time, and continue only when the cluster has recovered."""

from __future__ import annotations

import contextlib
import shlex
import time
from collections.abc import Callable, Sequence

from nomadpy.api_client.errors import CliError
from nomadpy.api_client.monitoring.command_lock import CommandLock
from nomadpy.cli.commands.cluster.remote.hosts import (
    Connections,
    Host,
    api,
    confirm,
    lasting_problem,
    maintenance_lock,
    timeout_of,
)
from nomadpy.cli.commands.cluster.remote.outside import serves_sites
from nomadpy.cli.commands.cluster.remote.servers import server_health, step_down
from nomadpy.cli.commands.postgres.members import member_runner
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.flags import UsageError
from nomadpy.cli.core.output import say, warn
from nomadpy.models.cluster.alerts import MAX_GRACE_S
from nomadpy.models.jobs.health import HEALTHY, UNHEALTHY
from nomadpy.models.nodes.node import Node
from nomadpy.postgres.hosts import Replicated, replicated_databases
from nomadpy.postgres.operations import switch_over
from nomadpy.provisioning import inventory, maintenance
from nomadpy.provisioning.host import power
from nomadpy.runtime.printable import one_line

_PROBE_PAUSE_S = 6
"""`ufw limit` blocks an address that opens six SSH connections in 30 seconds."""
_STABLE_POLLS = 5
_SWITCHOVER_ATTEMPTS = 3
_REPORT_POLLS = 20


def reboot_hosts(call: Call) -> None:
    """Reboot the given hosts, or all of them."""
    if call.options.on("if-needed") and (call.options.on("update") or call.operands):
        raise UsageError("-if-needed selects the hosts itself, and cannot be combined with -update")
    rollout = _Rollout(call)
    with maintenance_lock(call, rollout.client) as lock:
        _reboot_selected(call, rollout, lock)


def _reboot_selected(call: Call, rollout: _Rollout, lock: CommandLock) -> None:
    survey, names = maintenance.survey(rollout.client), call.operands
    if call.options.on("if-needed"):
        if survey.unchecked:
            warn(
                f"Warning: cannot tell whether these hosts need a reboot: {', '.join(survey.unchecked)}"
            )
        if not (names := list(survey.need_reboot)):
            say("No host reports that it needs a reboot.")
            return
    if down := sorted(
        {agent.name for agent in survey.agents} - {a.name for a in survey.agents if a.online}
    ):
        warn(
            f"Warning: these hosts are down: {', '.join(down)}. If one will not return, use `nomadpy cluster replace`."
        )
    with Connections(call) as connections:
        hosts = rollout.ordered(connections.open_all(names, inventory.members(rollout.client)))
        if not confirm(call, rollout.plan(hosts), required=True):
            return
        for done, host in enumerate(hosts):
            try:
                rollout.reboot(host, lock)
            except (CliError, KeyboardInterrupt):
                rest = shlex.join(host.agent["name"] for host in hosts[done:])
                warn(
                    f"Stopped after {done} of {len(hosts)} hosts. To continue, rerun this command for: {rest}"
                )
                raise
    say(f"Rebooted {', '.join(host.agent['name'] for host in hosts)}.")


class _Rollout:
    def __init__(self, call: Call) -> None:
        self._timeout_s = timeout_of(call, "10m")
        self._update, self._force = call.options.on("update"), call.options.on("force")
        self.client = api(call)

    def ordered(self, hosts: Sequence[Host]) -> list[Host]:
        """Put an interrupted host first, and the leader and then the primaries last, so that a database switches over once."""
        interrupted = {node.id for node in maintenance.rebooting_nodes(self.client)}
        leaders = {server["ID"] for server in server_health(self.client) if server["Leader"]}
        databases = replicated_databases(self.client)

        def position(host: Host) -> tuple[bool, bool, bool]:
            has_primary = any(db.has_primary_on(host.agent["node_id"]) for db in databases)
            return interrupted.isdisjoint(host.ids), has_primary, not leaders.isdisjoint(host.ids)

        return sorted(hosts, key=position)

    def plan(self, hosts: Sequence[Host]) -> list[str]:
        """Raises CliError for a host that cannot be rebooted."""
        client = self.client
        nodes, databases = maintenance.list_nodes(client), replicated_databases(client)
        needs = maintenance.service_dependencies(client)
        lines = [f"{'Update and reboot' if self._update else 'Reboot'} one host at a time:"]
        for host in hosts:
            self._check(host)
            lines.append(f"  {host.agent['name']} ({host.destination})")
            if node := self._node(host):
                allocs = maintenance.live_allocations(client, node.id)
                effects = maintenance.interruptions(
                    allocs, drains=maintenance.should_drain(node, nodes), needs=needs
                )
                if primaries := [
                    db.database.name for db in databases if db.has_primary_on(node.id)
                ]:
                    effects.append(f"Writes pause for a switchover: {', '.join(primaries)}")
                lines += [f"    {one_line(effect)}" for effect in effects]
        if len(server_health(client)) < 3 and any(host.agent["server_id"] for host in hosts):
            lines.append("With fewer than three servers, the API is unavailable while one reboots")
        if any(host.agent["node_id"] for host in hosts) and serves_sites(client):
            lines.append(
                "Without a load balancer or floating IP, visitors that DNS sends to a rebooting host see errors"
            )
        if broken := [
            key
            for key, health in maintenance.service_health(client).items()
            if health.state in UNHEALTHY
        ]:
            names = ", ".join(map(maintenance.job_name, broken))
            lines.append(
                one_line(f"Already unhealthy, so they may lose their last instance: {names}")
            )
        return lines

    def reboot(self, host: Host, lock: CommandLock) -> None:
        client, name = self.client, host.agent["name"]
        lock.confirm()
        host.remember()
        self._wait(host, "was not rebooted", lambda: self._obstacle(host), can_force=True)
        node, boot = self._node(host), host.call("check_boot")
        healthy = {
            key
            for key, health in maintenance.service_health(client).items()
            if health.state == HEALTHY
        }
        is_voter = any(s["Voter"] and s["ID"] in host.ids for s in server_health(client))
        with maintenance.announced_restart(client, name, self._timeout_s):
            with contextlib.ExitStack() as out_of_service:
                if node:
                    self._evacuate(host, node, out_of_service)
                if self._update:
                    maintenance.announce_restart(client, name, MAX_GRACE_S)
                    host.call("upgrade_packages")
                # Another host may have failed in the meantime.
                self._wait(host, "was not rebooted", lambda: self._obstacle(host), can_force=True)
                lock.confirm()
                maintenance.announce_restart(client, name, self._timeout_s)
                step_down(client, host)
                self._restart(host, boot)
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
            warn(one_line(f"Warning: jobs failed while {name} rebooted: {', '.join(failed)}"))
        else:
            host.report("Healthy")

    def _check(self, host: Host) -> None:
        if host.call("check_boot") == power.boot_id():
            raise CliError(
                f"This command is running on {host.agent['name']}, so it would not survive that reboot. "
                "Run it on another machine, or name only the other hosts."
            )
        if host.facts["is_unconfirmed"]:
            raise CliError(
                f"The upgrade of {host.destination} was interrupted. Finish it first: nomadpy cluster upgrade"
            )
        if self._update and not host.facts["has_apt"]:
            raise CliError(
                f"-update requires Debian or Ubuntu. Update {host.destination} yourself, and omit it."
            )

    def _node(self, host: Host) -> Node | None:
        node_id = host.agent["node_id"]
        return maintenance.read_node(self.client, node_id) if node_id else None

    def _obstacle(self, host: Host) -> str:
        """Return why the cluster cannot spare the host now, or ""."""
        client = self.client
        for node in maintenance.rebooting_nodes(client):
            if node.id not in host.ids:
                return f"another `cluster reboot` has not finished with {node.name}"
        if host.agent["server_id"]:
            servers = [server for server in server_health(client) if server["ID"] not in host.ids]
            missing = [server["Name"] for server in servers if not server["Healthy"]]
            if len(servers) < 2:  # Autopilot may have removed a dead server.
                agents = maintenance.survey(client).agents
                online = {agent.name for agent in agents if agent.online} | {host.agent["name"]}
                missing += [a.name for a in agents if a.role == "server" and a.name not in online]
            if missing:
                return f"the quorum is at risk without {', '.join(missing)}"
        databases = (
            db for db in replicated_databases(client) if db.has_member_on(host.agent["node_id"])
        )
        return next(filter(None, (database.problem() for database in databases)), "")

    def _evacuate(self, host: Host, node: Node, out_of_service: contextlib.ExitStack) -> None:
        client = self.client
        if maintenance.should_drain(node, maintenance.list_nodes(client)):
            host.report("Moving its work to other hosts")
            out_of_service.enter_context(maintenance.drained(client, node))
            self._wait(
                host,
                "was not rebooted",
                lambda: maintenance.drain_problem(client, node.id),
                can_force=True,
            )
        for replicated in replicated_databases(client):
            self._switch_over(host, node, replicated)

    def _switch_over(self, host: Host, node: Node, replicated: Replicated) -> None:
        """An attempt fails during a leader election, and may have moved the primary regardless."""
        for attempt in range(1, _SWITCHOVER_ATTEMPTS + 1):
            if not replicated.has_primary_on(node.id) or (self._force and replicated.problem()):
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
                    "was not rebooted",
                    replicated.problem,
                    can_force=True,
                    stable_polls=_STABLE_POLLS,
                )
            else:
                return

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
        if problem := lasting_problem(boot_problem, self._timeout_s):
            raise CliError(
                f"{host.agent['name']} did not finish its reboot: {problem}. Check its console. "
                "If it will not return, use `nomadpy cluster replace`."
            )

    def _absence(self, host: Host, node: Node | None, *, is_voter: bool) -> str:
        if host.agent["server_id"] and not any(
            server["ID"] in host.ids and server["Healthy"] and server["Voter"] >= is_voter
            for server in server_health(self.client)
        ):
            return "its server has not caught up with the leader"
        if node is None:
            return ""
        # After a quick reboot, the node's status may still be from before it. Only the new agent can answer this.
        self.client.get("/v1/client/stats", {"node_id": node.id}, doing="contacting its agent")
        return maintenance.node_problem(node, maintenance.read_node(self.client, node.id))

    def _ingress_problem(self, before: Node | None) -> str:
        if before is None or not maintenance.can_hold_floating_ip(before):
            return ""
        is_ready = maintenance.can_hold_floating_ip(maintenance.read_node(self.client, before.id))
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

        if problem := lasting_problem(poll, self._timeout_s):
            if not (can_force and self._force):
                advice = " To reboot it anyway after -timeout, pass -force." if can_force else ""
                raise CliError(f"{host.agent['name']} {failure}: {problem}.{advice}")
            warn(f"Warning: continuing with {host.agent['name']}, although {problem}.")
