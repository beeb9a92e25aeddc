"""Identify a dead host, and plan the recovery of its volumes."""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.routes.volumes import list_volumes, volume_details
from nomadpy.api_client.views import view
from nomadpy.models.cluster.hosts import HostAgent
from nomadpy.models.cluster.trust import RevocationStub
from nomadpy.models.nodes.host_volume import HostVolume, HostVolumeStub
from nomadpy.models.nodes.volume_backup import VolumePlan
from nomadpy.provisioning.inventory import Member

_MIN_ID_PREFIX = 8
_CANNOT_RUN = ("cannot run on node", "lacks the CPU or memory")
"""A plan's warnings about its target, as opposed to those about its copy."""


class UnknownHostError(CliError):
    """No host matches a name, address or ID."""


class OldHost(NamedTuple):
    """The host to replace. An ID is "" if it lacked that role."""

    name: str
    server_id: str
    node_id: str
    is_revoked: bool = False

    @property
    def ids(self) -> list[str]:
        """The IDs of its server and client."""
        return [agent_id for agent_id in (self.server_id, self.node_id) if agent_id]


class Recovery(NamedTuple):
    """plan: None if the recovery is running already, or has an `obstacle`. has_no_copy: another node would not help."""

    volume: HostVolume
    plan: VolumePlan | None = None
    obstacle: str = ""
    has_no_copy: bool = False

    @property
    def title(self) -> str:
        """The volume's namespace and name."""
        return f"{self.volume.namespace}/{self.volume.name}"

    @property
    def is_ready(self) -> bool:
        """Whether to recover it before the new host joins. A replica's node is fixed, so waiting would gain nothing."""
        if (plan := self.plan) is None:
            return not self.obstacle
        is_blocked = any(text in warning for text in _CANNOT_RUN for warning in plan.warnings)
        return plan.replica is not None or not is_blocked

    @property
    def source(self) -> dict[str, str]:
        """The query parameter that selects the planned copy."""
        if self.plan and self.plan.replica:
            return {"replica": self.plan.replica.id}
        return {"backup": self.plan.backup.id} if self.plan and self.plan.backup else {}

    @property
    def loss(self) -> str:
        """What the recovery discards and the servers' warnings, or "" without a plan."""
        if self.plan is None:
            return ""
        return " ".join(
            [self.plan.loss, *(f"Warning: {warning}." for warning in self.plan.warnings)]
        )


def find_old_host(
    wanted: str,
    agents: Sequence[HostAgent],
    members: Sequence[Member],
    revocations: Sequence[RevocationStub],
    new_ids: Collection[str],
) -> OldHost:
    """Look up a name, address or ID prefix. The new host may have taken over the first two. Pure. Raises CliError."""
    current = [agent for agent in agents if agent.id not in new_ids]
    at_address = {member.id for member in members if member.address == wanted.rpartition("@")[2]}

    def has_id(agent_id: str) -> bool:
        return agent_id == wanted or (len(wanted) >= _MIN_ID_PREFIX and agent_id.startswith(wanted))

    matches = [a for a in current if wanted == a.name or has_id(a.id) or a.id in at_address]
    if matches:
        roles = {agent.role for agent in matches}
        matches += [a for a in current if a.name == matches[0].name and a.role not in roles]
        # A host that was reinstalled leaves its earlier identity on record.
        registered = [a for a in matches if any(member.id == a.id for member in members)]
        matches = registered + [a for a in matches if all(a.role != r.role for r in registered)]
        renamed = _renamed_host(matches, current, members)
        matches = renamed or matches
        ids = {agent.role: agent.id for agent in matches}
        if len(ids) < len(matches) or (len({agent.name for agent in matches}) > 1 and not renamed):
            listed = ", ".join(f"{a.role} {a.name} ({a.id[:8]})" for a in matches)
            raise CliError(f'Several hosts match "{wanted}": {listed}. Specify one by its ID.')
        return OldHost(matches[0].name, ids.get("server", ""), ids.get("client", ""))
    revoked = [
        r for r in revocations if r.kind != "certificate" and (wanted == r.name or has_id(r.id))
    ]
    if not revoked:
        raise UnknownHostError(
            f'No other host has the name, address or ID "{wanted}". See `nomadpy cluster status`.'
        )
    last = max(revoked, key=lambda row: row.create_index)
    ids = {
        r.kind: r.id
        for r in revocations
        if (r.create_index, r.name) == (last.create_index, last.name)
    }
    return OldHost(last.name, ids.get("server", ""), ids.get("client", ""), is_revoked=True)


def _renamed_host(
    matches: Sequence[HostAgent], agents: Sequence[HostAgent], members: Sequence[Member]
) -> list[HostAgent]:
    """Return the client and the server of the matching host if their names differ, or an empty list.

    Raft keeps the name that a server joined with, so only the address shows that they are one host.
    """
    addresses = {member.id: member.address for member in members}
    wanted = {addresses.get(agent.id) for agent in matches}
    if len(wanted) != 1 or None in wanted:
        return []
    pair = sorted((a for a in agents if addresses.get(a.id) in wanted), key=lambda a: a.role)
    is_one_host = [agent.role for agent in pair] == ["client", "server"]
    return pair if is_one_host and pair[0].name != pair[1].name else []


def volumes_of(client: Client, old: OldHost) -> list[HostVolumeStub]:
    """Return the dynamic host volumes that are still on the old host, in every namespace."""
    return [volume for volume in list_volumes(client, "*") if volume.node_id in old.ids]


def move_problem(client: Client, old: OldHost) -> str:
    """Describe a move that keeps one of the old host's volumes from being recovered, or return ""."""
    for stub in volumes_of(client, old):
        operation = (volume := volume_details(client, stub)).operation
        if operation and volume.is_busy and operation.node_id and operation.kind != "recover":
            return f"a {operation.kind} of the volume {stub.namespace}/{stub.name} is in progress"
    return ""


def plan_recovery(client: Client, stub: HostVolumeStub) -> Recovery:
    """Ask the servers how they would recover a volume now."""
    path, query = f"/v1/volume/host/{stub.id}", {"namespace": stub.namespace}
    volume = volume_details(client, stub)
    if volume.operation and volume.operation.kind == "recover" and volume.is_busy:
        return Recovery(volume)
    try:
        return Recovery(
            volume,
            view(VolumePlan, client.get(f"{path}/recover", query, doing="planning the recovery")),
        )
    except ApiError as error:
        if error.code not in (400, 404, 409):
            raise
        has_backup = volume.last_backup_time or volume.restored_backup_id
        has_no_copy = error.code == 404 or not (volume.plugin_id and has_backup)
        return Recovery(volume, obstacle=error.body.strip(), has_no_copy=has_no_copy)
