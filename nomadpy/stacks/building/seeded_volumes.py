"""Check whether services have written to the volumes of mounted directories, and look after those that an edit replaces."""

import contextlib
import posixpath
from collections.abc import Collection, Iterator

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.routes.lookups import readable
from nomadpy.api_client.routes.moving import volume_digest
from nomadpy.api_client.routes.volumes import set_volume_aside
from nomadpy.api_client.views import views
from nomadpy.importers.compose.local_edits import is_unwritten, known_baseline
from nomadpy.importers.stack_storage import KEPT, StackStorage, base_name, is_copy
from nomadpy.models.nodes.host_volume import HostVolumeStub
from nomadpy.models.nodes.volume_contents import VolumeDigest
from nomadpy.runtime.archives.tree_digest import file_bytes_of
from nomadpy.stacks.deployed import StackState, mounts_of, read_stack, volume_sources
from nomadpy.stacks.requests import host_volumes, job_versions


def read_volume(
    client: Client, state: StackState, name: str, max_bytes: int | None
) -> VolumeDigest:
    """Return the digests of a volume's files. They are empty if it exceeds `max_bytes`, or its copies differ."""
    mount_points = sorted(set(_mount_points(state, name)))
    digests = set()
    for volume in _copies(state, name):
        try:
            digests.add(volume_digest(client, volume, mount_points, max_bytes))
        except CliError as error:
            code = error.code if isinstance(error, ApiError) else 0
            if code == 403:
                return VolumeDigest(problem="this token lacks read-fs")
            if code in (404, 501):
                return VolumeDigest(
                    problem="its node is unreachable, or needs `nomadpy cluster upgrade`"
                )
            return VolumeDigest(problem=str(error).rstrip("."))
    if len(digests) == 1:
        return digests.pop()
    return VolumeDigest(problem=max((digest.problem for digest in digests), default=""))


def holds_only_local_files(client: Client, state: StackState, name: str) -> bool:
    """Whether a volume belongs to a mounted directory or file, and its node confirms that nothing has written to it."""
    record = state.record
    if all(backing.source != base_name(name) for backing in record.paths.values()):
        return False
    origin = record.origins.get(name, "")
    baseline = known_baseline(origin, record.baselines.get(name, ""))
    if baseline == KEPT:
        return False
    stored = read_volume(client, state, name, file_bytes_of(baseline) if baseline else None)
    return is_unwritten(stored, origin, baseline)


def copy_backup_schedules(client: Client, state: StackState, storage: StackStorage) -> None:
    """Give each new generation of a volume the backup schedule of the one that it replaces. Raises CliError."""
    successors = {
        previous: name
        for name in storage.chosen.values()
        if (previous := storage.deployed.generation(base_name(name))) not in ("", name)
    }
    if not successors:
        return
    namespace = state.namespace
    ids = {stub.name: stub.id for stub in views(HostVolumeStub, host_volumes(client, namespace))}
    for stub in views(HostVolumeStub, state.volumes):
        previous, bracket, index = stub.name.partition("[")
        new_id = ids.get(f"{successors.get(previous)}{bracket}{index}")
        old = new_id and readable(client, f"/v1/volume/host/{stub.id}", namespace=namespace)
        if old and old.get("Backup"):
            scope, doing = {"namespace": namespace}, f'copying the schedule of "{stub.name}"'
            new = client.get(f"/v1/volume/host/{new_id}", scope, doing=doing)
            new |= {"Allocations": None, "HostPath": "", "Backup": old["Backup"]}
            client.put("/v1/volume/host/create", {"Volume": new}, scope, doing=doing)


def delete_unused_generations(client: Client, state: StackState, names: Collection[str]) -> None:
    """Delete the generations of these volumes that no rollback can mount, and that hold only earlier local files.

    Their nodes keep the files for another day. If the token cannot delete volumes, they wait for a deployment that can.
    """
    with contextlib.suppress(CliError):
        state = read_stack(client, state.namespace, state.name, state)
        used = {
            source
            for job_id in state.jobs
            for version in job_versions(client, state.namespace, job_id)
            for source in volume_sources(version)
        }
        used.update(state.record.attached.values())
        bases = set(map(base_name, names))
        for name in sorted(state.deployed().volumes - used):
            if base_name(name) not in bases or is_copy(state.record.origins.get(name, "")):
                continue
            if holds_only_local_files(client, state, name):
                for volume in _copies(state, name):
                    set_volume_aside(client, volume)


def _copies(state: StackState, name: str) -> list[HostVolumeStub]:
    """A global service has a volume of this name on every node."""
    return [volume for volume in views(HostVolumeStub, state.volumes) if volume.name == name]


def _mount_points(state: StackState, name: str) -> Iterator[str]:
    """Yield the paths in a volume at which a service mounts something else. Docker creates an empty file for each."""
    for mounts in (mounts for job in state.specs for mounts in mounts_of(job).values()):
        for target, backing in mounts.items():
            if backing.kind == "volume" and base_name(backing.source) == base_name(name):
                nested = (path for path in mounts if path.startswith(f"{target}/"))
                yield from (posixpath.relpath(path, target) for path in nested)
