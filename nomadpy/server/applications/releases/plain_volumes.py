"""Find the volumes that hold only static files, logs and uploads, and so do not block a revert."""

import asyncio
from collections.abc import Sequence

from msgspec.structs import replace

from nomadpy.jobspec.data_mounts import data_mounts
from nomadpy.jobspec.validation.hazards import has_database_volume
from nomadpy.models.jobs.job import Job
from nomadpy.models.nodes.host_volume import source_of
from nomadpy.models.nodes.node import Node, is_suspect
from nomadpy.models.nodes.volume_contents import InspectRequest, is_named_for_plain_files
from nomadpy.models.nodes.volume_names import find_volume
from nomadpy.models.stacks.release import StoredRelease
from nomadpy.rpc.methods import client
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.server.applications.releases.reverting import guarded_volumes
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.state.engine.snapshot import Snapshot

log = logs.get(__name__)

MAX_COPIES = 16
"""A volume is not inspected if it has more copies than this, on different nodes or for different instances."""
_TIMEOUT_S = 2.0


async def with_plain_volumes(
    services: Services, row: StoredRelease, state: Snapshot
) -> StoredRelease:
    """Record in a drafted release's fallback what the nodes see in its volumes. In doubt, a volume is left out."""
    # A release that repeats the previous one keeps the findings from before the new version started.
    if isinstance(row.fallback.plain_volumes, tuple):
        return row
    jobs = [staged.job for staged in row.staged.values()]
    databases = {
        mount.source for job in jobs if has_database_volume(job) for mount in data_mounts(job)
    }
    sources = sorted(guarded_volumes(row) - databases)
    if not sources:
        return row
    namespace = row.release.namespace
    verdicts = await asyncio.gather(
        *(_is_plain(services, state, namespace, source, jobs) for source in sources)
    )
    plain = tuple(source for source, is_plain in zip(sources, verdicts, strict=True) if is_plain)
    return replace(row, fallback=replace(row.fallback, plain_volumes=plain))


async def _is_plain(
    services: Services, state: Snapshot, namespace: str, source: str, jobs: Sequence[Job]
) -> bool:
    names = _host_volume_names(source, jobs)
    copies = [
        (node, name)
        for node in state.nodes()
        for name in names
        if find_volume(node.host_volumes, namespace, name)
    ]
    if not 0 < len(copies) <= MAX_COPIES:
        return False
    accepted = {"plain"}
    targets = (mount.target for job in jobs for mount in data_mounts(job) if mount.source == source)
    if any(map(is_named_for_plain_files, targets)):
        accepted.add("partly plain")
    found = await asyncio.gather(
        *(_contents(services, node, namespace, name) for node, name in copies)
    )
    return accepted.issuperset(found)


def _host_volume_names(source: str, jobs: Sequence[Job]) -> set[str]:
    """Return the name of each instance's volume, or nothing if the source also names a CSI volume."""
    names: set[str] = set()
    for group in (group for job in jobs for group in job.task_groups or ()):
        for request in (group.volumes or {}).values():
            if request.source != source:
                continue
            if request.type == "csi":
                return set()
            count = min(max(group.count or 0, 1), MAX_COPIES + 1)
            names.update(source_of(request, index) for index in range(count))
    return names


async def _contents(services: Services, node: Node, namespace: str, name: str) -> str:
    if node.status != "ready" or is_suspect(node):
        return "unknown"
    request = InspectRequest(node_id=node.id, namespace=namespace, name=name)
    try:
        reply = await services.router.call(client.INSPECT_VOLUME, request, timeout_s=_TIMEOUT_S)
    except NomadError as error:
        log.warning("failed to inspect a volume", node_id=node.id, name=name, error=error.message)
        return "unknown"
    return reply.contents
