"""Recover a dead host's volumes, revoke it, and add another host with its roles."""

import dataclasses
import shlex
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from nomadpy.api_client.errors import CliError
from nomadpy.api_client.logins import saved_login
from nomadpy.config.addresses import split_host_port
from nomadpy.models.nodes.node import Node, is_rebooting
from nomadpy.postgres.operations import scale
from nomadpy.postgres.sessions import member_runner
from nomadpy.provisioning import inventory, maintenance, replacement
from nomadpy.provisioning.inventory import Member
from nomadpy.provisioning.operations.add import Addition, AddPlan
from nomadpy.provisioning.profile import client_block, profile_of
from nomadpy.provisioning.remote.former_addresses import close_firewalls
from nomadpy.provisioning.remote.hosts import Host
from nomadpy.provisioning.remote.lost_host import LostHost, require_dead, wait_for_jobs
from nomadpy.provisioning.remote.operation import ClusterOperation, indented
from nomadpy.provisioning.remote.outside import report_shared_contexts
from nomadpy.provisioning.remote.saved_contexts import repair_context
from nomadpy.provisioning.remote.settings import HostSettings
from nomadpy.provisioning.remote.setup import SetupOptions
from nomadpy.provisioning.replacement import OldHost, Recovery
from nomadpy.runtime.printable import one_line

_INHERITED_HEADER = "# The replaced host's settings, written by `nomadpy cluster replace`."


@dataclass(frozen=True, kw_only=True)
class ReplaceOptions(SetupOptions):
    """old: a name, address or ID. new: as USER@HOST. timeout_s: how long recovered jobs have to become healthy.

    checks_first: check the new host's network for the plan, even if a recovery has to wait for that.
    """

    old: str
    new: str
    leaves_volumes: bool = False
    checks_first: bool = False
    timeout_s: float = 600


class DeadHost(NamedTuple):
    """node: None if it had none, or is already revoked. databases: the replicated ones that had a member on it."""

    identity: OldHost
    node: Node | None = None
    recoveries: Sequence[Recovery] = ()
    databases: Sequence[str] = ()


class ReplacePlan(NamedTuple):
    """abandoned: each volume that cannot be recovered, with the reason. checks_later: volumes recover before the network check."""

    old: DeadHost
    addition: AddPlan
    recoveries: list[Recovery]
    abandoned: list[str]
    checks_later: bool

    def describe(self) -> list[str]:
        """Return the plan's lines."""
        (old, node, _, databases), new, steps = self.old, self.addition.setups[0].host, []
        if node and is_rebooting(node):
            steps.append(
                "Warning: `cluster reboot` took it out of service, so it may still be starting, with all of its data"
            )
        for recovery in self.recoveries:
            when = "now" if recovery.is_ready else "after the new host has joined"
            steps.append(
                f"Recover the volume {recovery.title} {when}. {recovery.loss or recovery.obstacle}"
            )
        steps += [f"Leave behind the volume {line}" for line in self.abandoned]
        steps.append(
            "It is already revoked"
            if old.is_revoked
            else "Remove it, and revoke its certificate permanently"
        )
        lines = indented(f"{old.name} (it must be powered off, and stay off)", steps)
        lines += self.addition.describe()
        if self.checks_later:
            lines.append(
                f"The network of {new.destination} is checked after the recovery, so that services return first"
            )
        if (placement := one_line(_placement(node))) and new.agent:
            lines.append(
                f"Warning: {new.destination} keeps its settings, but {old.name} had {placement}"
            )
        elif placement:
            lines.append(f"Give {new.destination} the settings of {old.name}: {placement}")
        return lines + [f'Rebuild the lost member of the database "{name}"' for name in databases]


def make_plan(options: ReplaceOptions, old: DeadHost, addition: AddPlan) -> ReplacePlan:
    """Pure. Raises CliError if data would be abandoned without consent."""
    abandoned = [f"{row.title}: {row.obstacle}" for row in old.recoveries if row.has_no_copy]
    for name, static in ((old.node and old.node.host_volumes) or {}).items():
        if not (static.id or static.read_only):
            abandoned.append(f"{name}: static host volumes have no backups")
    if abandoned and not options.leaves_volumes:
        lines = indented(f"These volumes of {old.identity.name} cannot be recovered:", abandoned)
        advice = "Nothing was changed. Repair the host, or pass -leave-volumes to replace it without their data."
        raise CliError("\n".join([*lines, advice]))
    recoveries = [recovery for recovery in old.recoveries if not recovery.has_no_copy]
    checks_later = not options.checks_first and any(recovery.is_ready for recovery in recoveries)
    return ReplacePlan(old, addition, recoveries, abandoned, checks_later)


def inherited_settings(requested: HostSettings, old: OldHost, node: Node | None) -> HostSettings:
    """Give the new host the old one's roles, and its datacenter and driver unless the user chose them. Pure."""
    settings = requested._replace(server=bool(old.server_id), client=bool(old.node_id))
    if node is None:
        return settings
    driver = (node.drivers or {}).get("raw_exec")
    raw_exec = (
        bool(driver and driver.detected) if requested.raw_exec is None else requested.raw_exec
    )
    return settings._replace(dc=requested.dc or node.datacenter, raw_exec=raw_exec)


class Replace(ClusterOperation[ReplaceOptions]):
    """See `Operation`."""

    def plan(self) -> ReplacePlan:
        """Check that the old host is dead, and ask the servers what its recovery loses."""
        client, options = self.client, self.options
        agents, members = maintenance.survey(client).agents, inventory.members(client)
        (new,) = self.hosts.open_new([options.new], members)
        old = self._old = replacement.find_old_host(
            options.old, agents, members, inventory.revocations(client), new.ids
        )
        self._old_addresses = {member.address for member in members if member.id in old.ids}
        _check_new(new, old, members)
        node = require_dead(client, self.hosts, old, members)
        lost = self._lost = LostHost(client, old, self.progress)
        self._settings = inherited_settings(options.settings, old, node)
        others = [member for member in members if member.id not in old.ids]
        self._addition = Addition(
            self, dataclasses.replace(options, settings=self._settings), others
        )
        recoveries = lost.plan_recoveries()
        dead = DeadHost(old, node, recoveries, [db.database.name for db in lost.databases])
        plan = make_plan(options, dead, self._addition.plan([new]))
        return (
            plan
            if plan.checks_later
            else plan._replace(addition=self._addition.check(plan.addition))
        )

    def apply(self, plan: ReplacePlan) -> Host:
        """Replace the host, wait for the recovered jobs, and return the new host."""
        old, node, new = self._old, plan.old.node, self.hosts.of(plan.addition.setups[0].host)
        lost = self._lost
        try:
            lost.recover_volumes(plan.recoveries, is_last_chance=False)
            addition = self._checked(plan.addition) if plan.checks_later else plan.addition
            if node and _placement(node) and not new.agent:
                # A rerun cannot read a revoked node's settings.
                self._addition.inherit(
                    new, f"{_INHERITED_HEADER}\n{client_block(profile_of(node))}\n"
                )
            lost.revoke()
            self._addition.apply(addition)
            close_firewalls(self.client, self.hosts, self._old_addresses, self.progress)
            if failures := lost.recover_volumes(plan.recoveries, is_last_chance=True):
                if not self.options.leaves_volumes:
                    raise CliError("\n".join(failures))
                self.progress.warn("\n".join(f"Warning: {failure}" for failure in failures))
            for client, database in lost.databases:
                scale(client, database, database.members, member_runner(client))
            repair_context(self.client, new)
        except CliError, KeyboardInterrupt:
            flags = HostSettings(dc=self._settings.dc, raw_exec=self._settings.raw_exec).flags
            arguments = shlex.join([*flags, old.name, new.destination])
            self.progress.warn(
                f"The replacement is not finished. To resume, rerun this command with: {arguments}"
            )
            raise
        wait_for_jobs(self.client, lost.jobs, self.options.timeout_s, f"{old.name} was replaced")
        if self._has_old_address(new):
            self.progress.report(
                f"Replaced {old.name} with {new.agent.name}, which has the same address."
            )
        else:
            self.progress.report(
                f"Replaced {old.name} with {new.agent.name}. Update any DNS records that have the old address."
            )
            if old.server_id:
                report_shared_contexts(self.client, has_lost_server=True)
        return new

    def _has_old_address(self, new: Host) -> bool:
        """Behind NAT, only the SSH destination shows a host's public address."""
        login = saved_login(self._old.ids[0])
        matches = [
            address == split_host_port(new.agent.advertised)[0] for address in self._old_addresses
        ]
        if login:
            matches.append(
                login.destination.rpartition("@")[2] == new.destination.rpartition("@")[2]
            )
        return bool(matches) and all(matches)

    def _checked(self, addition: AddPlan) -> AddPlan:
        checked = self._addition.check(addition)
        self.progress.report("\n".join([*checked.moves, *checked.setups[0].describe()]))
        if checked.moves_tasks and not self.progress.approves(
            "The plan did not include this restart. Continue?"
        ):
            raise CliError("Canceled. The new host was not added.")
        return checked


def _check_new(new: Host, old: OldHost, members: Sequence[Member]) -> None:
    if set(new.ids) & set(old.ids):
        raise CliError(
            f"{new.destination} still has the revoked identity of {old.name}. "
            f"Uninstall it first: nomadpy cluster remove {new.destination}"
        )
    is_member = any(member.id in new.ids for member in members)
    if new.ids and not (is_member or old.is_revoked):
        raise CliError(
            f"{new.destination} runs an agent that is not in this cluster. Choose a fresh host."
        )


def _placement(node: Node | None) -> str:
    """Describe a node's pool, class and metadata, or return "" if it has the defaults."""
    if node is None:
        return ""
    settings = (
        f'node pool "{node.node_pool}"' if node.node_pool != "default" else "",
        node.node_class and f'class "{node.node_class}"',
        f"metadata {', '.join(sorted(node.meta))}" if node.meta else "",
    )
    return "; ".join(filter(None, settings))
