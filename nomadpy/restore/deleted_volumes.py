"""Take the last backup for `down -v`, and bring deleted volumes back for `up -restore`. Functions raise CliError.

The volumes are filled before the stack is planned, so `up` then finds what a plain `down` would have left.
"""

import msgspec
from msgspec.structs import replace

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.routes.lookups import readable
from nomadpy.api_client.routes.volumes import backups_by_name
from nomadpy.api_client.settings import format_command
from nomadpy.api_client.views import view, views
from nomadpy.api_client.volumes import default_pool, finish_creation, wait_until_offered
from nomadpy.models.nodes.host_volume import HostVolume, HostVolumeStub
from nomadpy.restore import volumes
from nomadpy.restore.journal import Part, timestamp
from nomadpy.runtime.clock import SystemClock
from nomadpy.stacks.building.project import identify, plan_project
from nomadpy.stacks.building.sources import Sources
from nomadpy.stacks.deployed import StackState, read_stack
from nomadpy.stacks.lock import DeployLock
from nomadpy.stacks.operations.deletions import (
    Deletion,
    end_restore,
    load_deletions,
    save_deletions,
)
from nomadpy.stacks.plan import StackPlan
from nomadpy.stacks.record import Record, update_record
from nomadpy.stacks.requests import host_volumes


def last_backups(client: Client, doomed: list[HostVolume]) -> dict[str, str]:
    """Back up the unused volumes that have scheduled backups, and return each one's backup ID. A failure is a warning."""
    parts = [
        Part("volume", volume.namespace, volume.name, volume.id)
        for volume in doomed
        if (volume.backup or volume.cluster_backup_interval) and not volume.allocations
    ]
    try:
        if parts:
            client.report("Taking a last backup")
        return volumes.back_up_together(client, parts)
    except CliError as error:
        client.warn(f"{error}\nThe volumes are set aside instead.")
        return {}


def restore_deleted(client: Client, sources: Sources, lock: DeployLock, time: str = "") -> None:
    """Recreate a stack's deleted volumes with their data. time: which `down -v` to undo, if not the last."""
    name, namespaces, _ = identify(client, sources, with_volumes=False)
    namespace = min(namespaces) or client.settings.namespace or "default"
    lock.acquire(namespace, name)
    state = read_stack(client, namespace, name)
    deletions = load_deletions(client, state)
    is_chosen = time or (deletions and state.record.restoring_ns)
    if not is_chosen and (not deletions or _has_newer_backups(client, deletions[-1])):
        deletions += _from_backups(client, plan_project(client, sources, lock=lock))
        if not deletions:
            client.warn(f'No volume of stack "{name}" is missing, so nothing was restored.')
            return
    deletion = _choose(client, state, deletions, time)
    if deletion.record != Record():
        client.report(f"Undoing the `down -v` of {deletion.time}")
    if others := ", ".join(other.time for other in deletions if other is not deletion):
        client.report(f"Other deletions, which -restore-from selects: {others}")
    lock.confirm()
    save_deletions(client, state, deletions)

    def begin(record: Record) -> None:
        record.restoring_ns = deletion.time_ns
        for field in Record.__struct_fields__:
            if isinstance(saved := getattr(deletion.record, field), dict):
                getattr(record, field).update(saved)

    update_record(client, namespace, name, begin)
    successors: dict[str, str] = {}
    try:
        for volume in deletion.volumes:
            _fill(client, _recreate(client, deletion, volume, successors), deletion, volume.id)
    except KeyboardInterrupt:
        client.warn("No service was started. Run this command again to finish the restore.")
        raise
    except CliError as error:
        raise CliError(
            f"{error}\nNo service was started. Run this command again, or give up on the data with "
            f"`{format_command(client.settings, 'down', ['-v'])}`."
        ) from error
    update_record(client, namespace, name, end_restore)
    save_deletions(client, state, [other for other in deletions if other is not deletion])


def _has_newer_backups(client: Client, deletion: Deletion) -> bool:
    """The stack may have run again since that `down -v`, and then lost its volumes in another way."""
    try:
        listed = [backups_by_name(client, old.namespace, old.name) for old in deletion.volumes]
    except ApiError as error:
        if error.code != 404:
            client.warn(str(error))
        return False
    ids = {old.id for old in deletion.volumes}
    return any(
        row.time > deletion.time_ns and row.volume_id not in ids for rows in listed for row in rows
    )


def _choose(client: Client, state: StackState, deletions: list[Deletion], time: str) -> Deletion:
    matches = [deletion for deletion in deletions if time in ("", deletion.time)]
    if not matches:
        times = ", ".join(deletion.time for deletion in deletions) or "none"
        raise CliError(f"No volumes were deleted at {time!r}. The recorded times are: {times}.")
    for deletion in matches:
        if deletion.time_ns == state.record.restoring_ns:
            return deletion
    deletion, existing = matches[-1], views(HostVolumeStub, state.volumes)
    names, ids = {v.name for v in deletion.volumes}, {v.id for v in deletion.volumes}
    if newer := sorted(v.name for v in existing if v.name in names and v.id not in ids):
        down = format_command(client.settings, "down", ["-v"])
        up = format_command(client.settings, "up", ["-restore-from", deletion.time])
        raise CliError(
            f"No changes were made: {', '.join(newer)} may have new or already restored data. To keep that, omit -restore. "
            f"To replace it with the data that was deleted at {deletion.time}, run both of these, which can be undone too:\n  {down}\n  {up}"
        )
    return deletion


def _from_backups(client: Client, plan: StackPlan) -> list[Deletion]:
    """Describe the missing volumes that were deleted in another way, with their newest set of backups."""
    state, parts, stored = plan.state, [], {}
    deletion = Deletion(SystemClock.now_ns(), Record())
    nodes = {stub.name: stub.node_id for stub in views(HostVolumeStub, state.volumes)}
    for index, group in enumerate(plan.checked.stack.volumes):
        node_id = next((nodes[name] for name in group.names if name in nodes), f"unknown-{index}")
        for name in sorted(group.names - nodes.keys()):
            stored[name] = backups_by_name(client, state.namespace, name)
            if group.everywhere or not stored[name]:
                raise CliError(
                    f'No changes were made: volume "{name}" has no backup to restore. To start without its data, omit -restore.'
                )
            parts.append(
                Part("volume", state.namespace, name, name, set_id=node_id, stack=state.name)
            )
            volumes.choose_backup(parts[-1], stored[name], 0, any_volume=True)
            pool = "" if node_id in nodes.values() else default_pool(client, state.namespace)
            place = {"ID": name, "Namespace": state.namespace, "NodeID": node_id, "NodePool": pool}
            volume = view(HostVolume, group.request(name) | place)
            deletion.volumes.append(replace(volume, backup=state.record.backup_policies.get(name)))
    for warning in volumes.align_backups(parts, stored, 0):
        client.warn(warning)
    for part in parts:
        deletion.backups[part.id] = part.backup_id
        hint = " If it had its own backup schedule, set that again with `volume backup schedule`."
        client.warn(
            f'Volume "{part.name}" returns without the writes after {timestamp(part.time_ns)}.'
            + ("" if part.name in state.record.backup_policies else hint)
        )
    return [deletion] if parts else []


def _recreate(
    client: Client, deletion: Deletion, old: HostVolume, successors: dict[str, str]
) -> Part:
    """successors: the node that takes each former node's volumes, so that a service finds all of its own."""
    is_unique = sum(other.name == old.name for other in deletion.volumes) == 1
    for row in host_volumes(client, old.namespace):
        if row["Name"] == old.name and (is_unique or row["NodeID"] == old.node_id):
            finish_creation(client, row)
            break
    else:
        node_id = successors.get(old.node_id, old.node_id)
        neighbors = {other.id for other in deletion.volumes if other.node_id == old.node_id}
        if is_unique and neighbors <= deletion.backups.keys() and old.node_id not in successors:
            nodes = readable(client, "/v1/nodes")
            ready = [node["ID"] for node in nodes or () if node["Status"] == "ready"]
            if node_id.startswith("unknown") or (nodes and node_id not in ready):
                node_id = ""
        spec = msgspec.to_builtins(replace(old, id="", host_path="", node_id=node_id))
        scope, doing = {"namespace": old.namespace}, f'creating volume "{old.name}"'
        row = client.put("/v1/volume/host/create", {"Volume": spec}, scope, doing=doing)["Volume"]
        wait_until_offered(client, row)
    successors[old.node_id] = row["NodeID"]
    return Part("volume", old.namespace, old.name, row["ID"])


def _fill(client: Client, part: Part, deletion: Deletion, old_id: str) -> None:
    if part.id == old_id:
        return  # `down -v` was interrupted before it got to this one.
    client.report(f'Restoring volume "{part.name}"', "volume", part.name)
    if backup_id := deletion.backups.get(old_id):
        volumes.run(client, part, "restore", backup=backup_id)
    else:
        volumes.start(client, part, "restore", deleted=old_id)
