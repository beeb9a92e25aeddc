"""Give a database one host volume per member, and a spare on which the scheduler can rebuild a lost member.

There is never a second spare. Every commit is on two volumes, so any placement of the members includes one of them.
"""

import contextlib
from collections.abc import Collection, Sequence

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.routes import nodes as node_routes
from nomadpy.api_client.routes.volumes import list_volumes
from nomadpy.api_client.volumes import finish_creation, wait_until_offered
from nomadpy.models.nodes.host_volume import HostVolumeStub
from nomadpy.models.nodes.node import NodeListStub
from nomadpy.postgres.job import NODE_ID
from nomadpy.postgres.record import Database, Row

_UID = "5432"
_NO_VOLUME = "00000000-0000-0000-0000-000000000000"
_REQUIREMENTS = (
    {"LTarget": "${attr.driver.docker}", "Operand": "is_set"},
    {"LTarget": "${attr.unique.network.cluster.backend}", "Operand": "is_set"},
    {"LTarget": "${attr.consul.builtin}", "Operand": "=", "RTarget": "true"},
)


def named(client: Client, name: str) -> list[HostVolumeStub]:
    """Return the dynamic host volumes with a name, oldest first."""
    volumes = list_volumes(client)
    return sorted((v for v in volumes if v.name == name), key=lambda v: v.create_index)


def require_delete_permission(client: Client, doing: str = "deleting the database") -> None:
    """Raise ApiError if the token cannot delete volumes. Servers check that before they look a volume up."""
    try:
        client.delete(f"/v1/volume/host/{_NO_VOLUME}/delete", doing=doing)
    except ApiError as error:
        if error.code == 403:
            raise


def list_nodes(client: Client) -> list[NodeListStub]:
    """Return the nodes, or none if the token cannot list them."""
    return node_routes.list_nodes(client, optional=True)


def unusable_nodes(client: Client) -> set[str]:
    """Return the nodes that cannot take a member, as far as the token can tell."""
    return {
        node.id
        for node in list_nodes(client)
        if (node.status, node.scheduling_eligibility) != ("ready", "eligible")
    }


def retire(
    nodes: Sequence[str], members: int, running: Sequence[str], last: Collection[str]
) -> list[str]:
    """Return the nodes whose volumes are surplus. running: by allocation index. last: the least useful nodes."""
    ranked = dict.fromkeys([*running, *sorted(nodes, key=lambda node: node in last)])
    return sorted(list(ranked)[_with_spare(members) :])


def provide(client: Client, database: Database, running: Sequence[str] = ()) -> None:
    """Create the missing volumes, and set `retired_nodes`. If `members` is 0, set it to what fits, up to three."""
    unusable = unusable_nodes(client)
    for volume in named(client, database.id) + named(client, database.backup_volume):
        if volume.node_id not in unusable:
            # If this fails, it stays pending, and another node gets a volume instead.
            with contextlib.suppress(ApiError):
                finish_creation(client, msgspec.to_builtins(volume))
    existing = named(client, database.id)
    unusable |= {v.node_id for v in existing if v.state != "ready"}
    unusable -= set(running)
    nodes = [volume.node_id for volume in existing]
    constraints = list(_REQUIREMENTS)
    if database.backup_volume and (allowed := _backup_nodes(client, database)):
        targets = ",".join(sorted(allowed))
        constraints.append({"LTarget": NODE_ID, "Operand": "set_contains_any", "RTarget": targets})
    while (usable := len(set(nodes) - unusable)) < _with_spare(database.members or 3):
        try:
            nodes.append(_create(client, database, database.id, {"Constraints": constraints}))
        except ApiError as error:
            if not error.has_code("no-node"):
                raise
            if usable >= (database.members or 1):
                break
            backups = (
                f', and the volume "{database.backup_volume}"' if database.backup_volume else ""
            )
            is_new = usable > 0 and database.state == "creating"
            advice = f" To use those nodes, rerun with -members {usable}." if is_new else ""
            raise CliError(
                f"{error}\nFound {usable} of {database.members or 1} nodes. Each member needs its own, with "
                f"Docker, the cluster network (see `nomadpy network status`) and the built-in Consul API{backups}.{advice}"
            ) from error
    database.members = database.members or min(usable, 3)
    retired = database.retired_nodes.split()
    nodes.sort(key=lambda node: node in retired)
    database.retired_nodes = " ".join(retire(nodes, database.members, running, unusable))
    provide_for_backups(client, database)


def active_nodes(client: Client, database: Database) -> set[str]:
    """Return the nodes on which members may run."""
    nodes = {volume.node_id for volume in named(client, database.id)}
    return nodes - set(database.retired_nodes.split())


def provide_for_backups(client: Client, database: Database) -> None:
    """Create the backup volume of a single member. Several members need shared storage, which only an operator has."""
    if not (name := database.backup_volume):
        return
    present = _backup_nodes(client, database)
    missing = sorted(active_nodes(client, database) - present - unusable_nodes(client))
    is_restoring = database.state == "creating" and database.restore_source
    if missing and (present or database.members > 1 or is_restoring):
        raise CliError(
            f'The host volume "{name}" is missing on these nodes: {", ".join(n[:8] for n in missing)}. '
            "Mount the same directory on each and run `nomadpy volume register`, or use S3."
        )
    for node in missing:
        _create(client, database, name, {"NodeID": node})


def _with_spare(members: int) -> int:
    return members + (members > 1)


def _backup_nodes(client: Client, database: Database) -> set[str]:
    name, nodes = database.backup_volume, list_nodes(client)
    static = {
        node.id
        for node in nodes
        if (volume := (node.host_volumes or {}).get(name)) and not volume.id
    }
    return static | {volume.node_id for volume in named(client, name)}


def _create(client: Client, database: Database, name: str, placement: Row) -> str:
    mode = "single-node-single-writer" if name == database.id else "single-node-writer"
    request = placement | {
        "Name": name,
        "Namespace": database.namespace,
        "NodePool": database.node_pool,
        "PluginID": "mkdir",
        "Replication": {"Enabled": False},
        "Parameters": {"uid": _UID, "gid": _UID},
        "RequestedCapabilities": [{"AccessMode": mode, "AttachmentMode": "file-system"}],
    }
    response = client.put("/v1/volume/host/create", {"Volume": request}, doing="creating volume")
    wait_until_offered(client, response["Volume"])
    return str(response["Volume"]["NodeID"])
