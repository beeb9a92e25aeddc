"""`cluster replace`: recover a dead host's volumes, revoke it, and add another host with its roles.

Each step reads what is left to do from the cluster, so the command can be rerun.
"""

from __future__ import annotations

import shlex
from collections.abc import Sequence

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.views import views
from nomadpy.cli.commands.cluster.remote.hosts import (
    Connections,
    Host,
    api,
    confirm,
    lasting_problem,
    timeout_of,
)
from nomadpy.cli.commands.cluster.remote.remove import move_context
from nomadpy.cli.commands.cluster.remote.setup import Addition, open_new_hosts
from nomadpy.cli.commands.postgres.members import member_runner
from nomadpy.cli.commands.volume_backup import follow_operation
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.flags import Options
from nomadpy.cli.core.output import agreed, say, warn
from nomadpy.models.cluster.trust import RevocationStub
from nomadpy.models.nodes.host_volume import HostVolumeStub
from nomadpy.models.nodes.node import Node, is_rebooting, is_suspect
from nomadpy.postgres import operations
from nomadpy.postgres.hosts import replicated_databases
from nomadpy.provisioning import inventory, maintenance, replacement
from nomadpy.provisioning.inventory import Member
from nomadpy.provisioning.replacement import OldHost, Recovery
from nomadpy.restore.hosts import client_block, profile_of
from nomadpy.runtime.printable import one_line

_DOWN_S = 60
_INHERITED_HEADER = "# The replaced host's settings, written by `nomadpy cluster replace`."


def replace_host(call: Call) -> None:
    """Replace a host that will not return."""
    timeout_s, client = timeout_of(call, "10m"), api(call)
    agents, members = maintenance.survey(client).agents, inventory.members(client)
    revocations = views(
        RevocationStub, client.get("/v1/cluster/revocations", doing="listing revocations")
    )
    with Connections(call) as connections:
        (new,) = open_new_hosts(connections, call.operands[1:], members)
        old = replacement.find_old_host(call.operand(), agents, members, revocations, new.ids)
        _check_new(new, old, members)
        node = _require_dead(client, connections, old, members)
        # The servers end such a move soon after its node goes down. Until then, they plan no recovery.
        if problem := lasting_problem(lambda: replacement.move_problem(client, old), _DOWN_S):
            raise CliError(
                one_line(
                    f"Nothing was changed, because {problem}. Wait for it, or run `nomadpy volume cancel`."
                )
            )
        job = _Replacement(call, client, old, node)
        others = [member for member in members if member.id not in old.ids]
        inherited = _inherited_flags(node)
        roles = {"server": bool(old.server_id), "client": bool(old.node_id)}
        addition = Addition(
            Call(Options(inherited | call.options.given | roles), []), client, [new], others
        )
        steps, placement = addition.plan(connections), _placement(node)
        if placement and new.agent:
            steps.append(
                one_line(
                    f"Warning: {new.destination} keeps its settings, but {old.name} had {placement}"
                )
            )
        elif placement:
            steps.append(
                one_line(f"Give {new.destination} the settings of {old.name}: {placement}")
            )
        if not confirm(call, job.plan(steps), required=True):
            return
        try:
            if node and placement and not new.agent:
                # This comes first, because a rerun cannot read a revoked node's settings.
                addition.inherit(new, f"{_INHERITED_HEADER}\n{client_block(profile_of(node))}\n")
            job.recover_volumes(is_last_chance=False)
            job.revoke()
            addition.run()
            job.recover_volumes(is_last_chance=True)
            job.rebuild_databases()
            _repair_context(client, new)
        except (CliError, KeyboardInterrupt):
            flags = [
                f"-{name}={str(value).lower() if value is True else value}"
                for name, value in inherited.items()
            ]
            arguments = shlex.join([*flags, old.name, new.destination])
            warn(
                f"The replacement is not finished. To resume, rerun this command with: {arguments}"
            )
            raise
    job.verify(timeout_s)
    say(
        f"Replaced {old.name} with {new.agent['name']}. Update any DNS records that have the old address."
    )
    if old.server_id:
        say(
            "A context that CI imports for each run lists the old server, so replace it: nomadpy context share RECIPIENT"
        )


class _Replacement:
    def __init__(self, call: Call, client: Client, old: OldHost, node: Node | None) -> None:
        self._call, self._client, self._old, self._node = call, client, old, node
        self._may_leave = call.options.on("leave-volumes")
        names = {(volume.namespace, volume.name) for volume in replacement.volumes_of(client, old)}
        self._databases = [
            db
            for db in replicated_databases(client)
            if (db.database.namespace, db.database.id) in names
        ]
        self._confirmed: dict[str, dict[str, str]] = {}
        """The copy that the plan named for each volume. Any other needs its own confirmation."""
        self._jobs: set[maintenance.JobKey] = set()

    def plan(self, addition: Sequence[str]) -> list[str]:
        """Raises CliError if data would be abandoned without -leave-volumes."""
        old, node = self._old, self._node
        steps, abandoned = [], []
        if node and is_rebooting(node):
            steps.append(
                "Warning: `cluster reboot` took it out of service, so it may still be starting, with all of its data"
            )
        for volume in self._volumes():
            recovery = replacement.plan_recovery(self._client, volume)
            if recovery.has_no_copy:
                abandoned.append(f"{recovery.title}: {recovery.obstacle}")
                continue
            when = "now" if recovery.is_ready else "after the new host has joined"
            steps.append(
                f"Recover the volume {recovery.title} {when}. {recovery.loss or recovery.obstacle}"
            )
            self._confirmed[volume.id] = recovery.source
        for name, static in ((node and node.host_volumes) or {}).items():
            if not (static.id or static.read_only):
                abandoned.append(f"{name}: static host volumes have no backups")
        if abandoned and not self._may_leave:
            raise CliError(
                f"These volumes of {old.name} cannot be recovered:\n"
                + "".join(f"  {one_line(line)}\n" for line in abandoned)
                + "Nothing was changed. Repair the host, or pass -leave-volumes to replace it without their data."
            )
        steps += [f"Leave behind the volume {line}" for line in abandoned]
        steps.append(
            "It is already revoked"
            if old.is_revoked
            else "Remove it, and revoke its certificate permanently"
        )
        lines = [
            f"{old.name} (it must be powered off, and stay off)",
            *(f"  {one_line(step)}" for step in steps),
            *addition,
        ]
        lines += [
            f'Rebuild the lost member of the database "{db.database.name}"'
            for db in self._databases
        ]
        return lines

    def recover_volumes(self, *, is_last_chance: bool) -> None:
        """Recover what the nodes can take now. A service's volumes recover together, so each round lists them again."""
        tried, failures = set[str](), []
        while volume := next((v for v in self._volumes() if v.id not in tried), None):
            tried.add(volume.id)
            recovery = replacement.plan_recovery(self._client, volume)
            if recovery.obstacle:
                failures.append(
                    one_line(f"The volume {recovery.title} was not recovered: {recovery.obstacle}")
                )
            elif recovery.is_ready or is_last_chance:
                self._recover(recovery)
        if failures and is_last_chance:
            if not self._may_leave:
                raise CliError("\n".join(failures))
            warn("\n".join(f"Warning: {failure}" for failure in failures))

    def revoke(self) -> None:
        old = self._old
        if old.is_revoked:
            return
        if any(member.is_up and member.id in old.ids for member in inventory.members(self._client)):
            raise _still_running(old)
        response = self._client.put(
            "/v1/cluster/revoke", {"Node": old.ids[-1]}, doing="revoking the host"
        )
        say(f"Revoked {old.name}")
        for warning in response["Warnings"]:
            warn(f"Warning: {warning}")

    def rebuild_databases(self) -> None:
        for client, database in self._databases:
            operations.scale(client, database, database.members, member_runner(client))

    def verify(self, timeout_s: float) -> None:
        """Wait for the jobs of the recovered volumes, and report any others that are not healthy."""
        client = self._client
        if problem := lasting_problem(
            lambda: maintenance.jobs_problem(client, self._jobs), timeout_s
        ):
            raise CliError(
                one_line(f"{self._old.name} was replaced, but {problem}. See `nomadpy job status`.")
            )
        if problem := maintenance.jobs_problem(client, maintenance.service_health(client)):
            warn(one_line(f"Warning: {problem}. See `nomadpy job status`."))

    def _volumes(self) -> list[HostVolumeStub]:
        """A replicated database has newer data than any copy of its volume, and shares its backup volume."""
        skipped = {
            (database.namespace, name)
            for _, database in self._databases
            for name in (database.id, database.backup_volume)
        }
        volumes = replacement.volumes_of(self._client, self._old)
        return [volume for volume in volumes if (volume.namespace, volume.name) not in skipped]

    def _recover(self, recovery: Recovery) -> None:
        volume, plan = recovery.volume, recovery.plan
        operation = msgspec.to_builtins(volume.operation)
        if plan is not None:
            step = one_line(
                f"Recovering the volume {recovery.title} on {plan.node_name}. {recovery.loss}"
            )
            say(step)
            is_confirmed = (
                self._call.options.on("yes") or self._confirmed.get(volume.id) == recovery.source
            )
            if not (is_confirmed or agreed("The plan did not name this copy. Continue?")):
                raise CliError(f"Canceled. The volume {recovery.title} was not recovered.")
            self._jobs.update((volume.namespace, job_id) for job_id in plan.jobs)
            query = {
                "namespace": volume.namespace,
                "node_id": plan.node_id,
                "force": "true",
                **recovery.source,
            }
            operation = self._client.put(
                f"/v1/volume/host/{volume.id}/recover", None, query, doing="starting the recovery"
            )
        follow_operation(self._client, msgspec.to_builtins(volume), operation)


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
    if is_member and old.server_id and not new.agent["server_id"]:
        raise CliError(
            f"{new.destination} is already a client, but {old.name} was a server. Choose a fresh host."
        )


def _require_dead(
    client: Client, connections: Connections, old: OldHost, members: Sequence[Member]
) -> Node | None:
    """Return the old host's node if it is still registered. Raises CliError if the host shows any sign of life."""
    roles = [member for member in members if member.id in old.ids]
    has_node = any(not member.is_server for member in roles)
    node = maintenance.read_node(client, old.node_id) if has_node else None
    if any(member.is_up and (member.is_server or not is_suspect(node)) for member in roles):
        raise _still_running(old)
    login = connections.login(roles[0]) if roles else inventory.saved_login(old.ids[0])
    if login and not old.is_revoked:
        say(f"Checking that {old.name} is gone")
        if connections.runs_any(login, old.ids):
            raise CliError(
                f"{old.name} still responds at {login.destination}, so its tasks may be writing to its volumes. "
                "Nothing was changed.\nStart its agent with `systemctl start nomadpy`, or power it off and rerun this command."
            )

    def still_ready() -> str:
        is_ready = maintenance.read_node(client, old.node_id).status == "ready"
        return f"the servers have not marked {old.name} as down" if is_ready else ""

    if node and (problem := lasting_problem(still_ready, _DOWN_S)):
        raise CliError(
            f"Nothing was changed, because {problem}. Run `nomadpy node lost {node.id[:8]}` first."
        )
    return node


def _still_running(old: OldHost) -> CliError:
    return CliError(
        f"{old.name} is connected to the cluster, so it was not replaced. "
        "To retire it without losing writes, use `nomadpy cluster add` and then `nomadpy cluster remove`."
    )


def _inherited_flags(node: Node | None) -> dict[str, str | bool]:
    if node is None:
        return {}
    raw_exec = (node.drivers or {}).get("raw_exec")
    return {"dc": node.datacenter, **({"raw-exec": True} if raw_exec and raw_exec.detected else {})}


def _placement(node: Node | None) -> str:
    """Describe a node's pool, class and metadata, or return "" if it has the defaults."""
    if node is None:
        return ""
    settings = (
        f'node pool "{node.node_pool}"' * (node.node_pool != "default"),
        node.node_class and f'class "{node.node_class}"',
        f"metadata {', '.join(sorted(node.meta))}" if node.meta else "",
    )
    return "; ".join(filter(None, settings))


def _repair_context(client: Client, new: Host) -> None:
    """If the context's own server is no longer a member, point it at the new one."""
    known = client.failover and client.failover.known
    if (
        known
        and known.preferred
        and new.agent["server_id"]
        and all(s.address != known.home for s in known.servers)
    ):
        move_context(client.settings.context, new)
        say(f'The context "{client.settings.context}" now points at {new.destination}')
