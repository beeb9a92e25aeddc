"""Summarize what a stack's data survives. The summary reports copies that exist, not settings."""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from nomadpy.api_client.client import Client, Settings
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.routes.volumes import volume_details
from nomadpy.api_client.settings import format_command
from nomadpy.api_client.views import view, views
from nomadpy.api_client.volume_replicas import replication_status
from nomadpy.importers.jobs.stack import Stack
from nomadpy.jobspec.data_mounts import data_mounts, unmanaged_data
from nomadpy.models.image_pins import registry_tag
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.preview import is_preview
from nomadpy.models.nodes.host_volume import HostVolume, HostVolumeStub
from nomadpy.models.nodes.volume_replica import ONLY_NODE, ReplicationStatus
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.printable import in_sentence
from nomadpy.runtime.units import duration_in_words
from nomadpy.stacks.jobs import job_tasks
from nomadpy.stacks.reporting.images import read_images, uncovered_sentences
from nomadpy.stacks.requests import host_volumes


class Protection(NamedTuple):
    """A volume and the state of its replica."""

    volume: HostVolume
    replica: ReplicationStatus


class Storage(NamedTuple):
    """Where jobs keep data. unmanaged: the host paths and other storage that the cluster cannot copy."""

    volumes: list[Protection]
    unmanaged: list[str]


def protection_summary(client: Client, namespace: str, stack: Stack) -> list[str]:
    """Return the summary and the next steps, or nothing if the stack stores no lasting data and the cluster has its images."""
    if is_preview(stack.name):
        return []
    jobs = [view(Job, job.job) for job in stack.jobs]
    try:
        storage = read_storage(
            client, jobs, lambda: views(HostVolumeStub, host_volumes(client, namespace))
        )
        has_tags = stack.storage and any(
            registry_tag(task) for job in jobs for _, task in job_tasks(job)
        )
        images = read_images(client, namespace, stack.name) if has_tags else []
    except CliError as error:
        # The deployment has succeeded regardless.
        return [f"Data: its copies could not be checked. {error}"]
    lines = summarize(*storage, client.settings, SystemClock().now_ns())
    if uncovered := uncovered_sentences(images):
        lines[:1] = [f"{lines[0] if lines else 'Data:'} {'. '.join(uncovered)}."]
    return lines


def volume_summary(client: Client, volume: HostVolume) -> list[str]:
    """Like `protection_summary`, for one volume outside a stack."""
    try:
        protection = Protection(volume, replication_status(client, volume))
    except CliError as error:
        return [f"Data: its copies could not be checked. {error}"]
    return summarize([protection], [], client.settings, SystemClock().now_ns())


def read_storage(
    client: Client, jobs: Sequence[Job], list_volumes: Callable[[], list[HostVolumeStub]]
) -> Storage:
    """Read the volumes that the jobs mount. Makes no request if there are none. Raises CliError."""
    mounts = [mount for job in jobs for mount in data_mounts(job)]
    names = {mount.source for mount in mounts if mount.kind == "volume"}
    if not names:
        return Storage([], sorted({place for job in jobs for place in unmanaged_data(job)}))
    volumes = [
        _read(client, stub)
        for stub in list_volumes()
        if names & {stub.name, stub.name.partition("[")[0]}
    ]
    names -= {
        name for volume, _ in volumes for name in (volume.name, volume.name.partition("[")[0])
    }
    unmanaged = {
        mount.source
        for mount in mounts
        if not mount.read_only
        and (
            mount.source in names
            if mount.kind == "volume"
            else not mount.source.endswith((".sock", "/localtime"))
        )
    }
    return Storage(volumes, sorted(unmanaged))


def summarize(
    volumes: Sequence[Protection], unmanaged: Sequence[str], settings: Settings, now_ns: int
) -> list[str]:
    """Describe the least protected volumes. unmanaged: the host paths and other storage that the cluster cannot copy. Pure."""
    others = f"nomadpy does not copy {', '.join(unmanaged)}" if unmanaged else ""
    if not volumes:
        return [f"Data: {others}."] if others else []
    namespace, steps = volumes[0].volume.namespace, []

    def suggest(purpose: str, command: str, *operands: str, scope: str = "") -> None:
        steps.append(
            f"  To {purpose}, run: {format_command(settings, command, operands, namespace=scope)}"
        )

    for volume, replica in volumes:
        if replica.problem == ONLY_NODE:
            suggest("add a host for a second copy", "cluster add", "-client", "USER@HOST")
        elif replica.problem:
            steps.append(f"  {replica.problem}. {replica.remedy}")
        elif replica.policy is None and volume.plugin_id:
            suggest(
                "copy it to another host", "volume replica enable", volume.name, scope=namespace
            )
    sentences = ["; ".join(filter(None, (*_replica_clauses(volumes, now_ns), others)))]
    missing = [volume for volume, _ in volumes if not volume.last_backup_time]
    if not missing:
        oldest_ns = min(volume.last_backup_time for volume, _ in volumes)
        sentences.append(f"Backed up {duration_in_words(now_ns - oldest_ns)} ago")
    elif all(map(_is_scheduled, missing)):
        sentences.append("The first off-site backup is pending")
    else:
        sentences.append(
            "No off-site backup" + (f" of {_names(missing)}" if len(missing) < len(volumes) else "")
        )
    if doubtful := [volume for volume, _ in volumes if has_backup_problem(volume)]:
        sentences.append(f"The last backup of {_names(doubtful)} failed or is not a point in time")
        suggest("see why", "volume status", doubtful[0].name, scope=namespace)
    if not all(_is_scheduled(volume) for volume, _ in volumes):
        suggest("back it up", "backup enable", "URL")
    if not volumes[0].replica.has_alert_channel:
        sentences.append("No alert channel")
        suggest("hear about problems", "alerts channel add", "NAME", "URL")
    return [f"Data: {'. '.join(sentences)}.", *dict.fromkeys(steps)]


def _read(client: Client, stub: HostVolumeStub) -> Protection:
    return Protection(volume_details(client, stub), replication_status(client, stub))


def _replica_clauses(volumes: Sequence[Protection], now_ns: int) -> list[str]:
    copied = [entry for entry in volumes if has_copy(entry.replica)]
    pending = [entry for entry in volumes if awaits_first_copy(entry.replica)]
    alone = [entry for entry in volumes if entry not in copied and entry not in pending]
    nodes = in_sentence(sorted({entry.replica.node_name for entry in copied}))
    age = duration_in_words(now_ns - min((entry.replica.time for entry in copied), default=now_ns))
    interval = duration_in_words(max((entry.replica.interval for entry in copied), default=0))
    clauses = (
        (copied, f"copied to {nodes} every {interval}, most recently {age} ago"),
        (pending, "the first copy to another host is pending"),
        (alone, "on one host only"),
    )
    return [
        text
        if len(entries) == len(volumes)
        else f"{text} ({_names([entry.volume for entry in entries])})"
        for entries, text in clauses
        if entries
    ]


def has_copy(replica: ReplicationStatus) -> bool:
    """Whether another host has a copy that replication maintains."""
    return bool(replica.time) and replica.state != "off"


def awaits_first_copy(replica: ReplicationStatus) -> bool:
    """Whether the first copy is expected to arrive without intervention."""
    return replica.state == "pending" and not replica.is_stalled


def has_backup_problem(volume: HostVolume) -> bool:
    """Whether the last backup failed or is not a point in time."""
    last = volume.operation
    return bool(volume.backup_warning or (last and last.kind == "backup" and last.error))


def _is_scheduled(volume: HostVolume) -> bool:
    return volume.backup is not None or bool(volume.cluster_backup_interval)


def _names(volumes: Sequence[HostVolume]) -> str:
    return ", ".join(sorted({volume.name for volume in volumes}))
