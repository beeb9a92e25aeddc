"""Decide which registry images the cluster copies for its stacks, and which nodes fetch an image in advance. Pure."""

import hashlib
import re
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from nomadpy.feature_state.images import in_namespace
from nomadpy.feature_state.volume_operations.volume_replicas import VOLUME_REPLICAS
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.base import ZERO_TIME
from nomadpy.models.image_pins import (
    CopyState,
    ImagePin,
    ServiceImage,
    pin_of,
    pins_of,
    pulled_pin,
    registry_tag,
)
from nomadpy.models.images import PREFIX, Image, images_of_group
from nomadpy.models.job_owner import owning_stack
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.stack_meta import JOB_FILE_KEY
from nomadpy.models.nodes.node import Node
from nomadpy.server.storage.blob_store import has_full_disk
from nomadpy.server.storage.images.decide import NamespaceImages, ready_nodes
from nomadpy.state.engine.table import select, values
from nomadpy.state.reads import Reads
from nomadpy.state.schema import JOBS

Origin = tuple[str, str]
"""A namespace and an image's reference."""


class Fetch(NamedTuple):
    """Work for one node. platform: that of the copy to store, or "" to only load the image into the node's Docker."""

    namespace: str
    reference: str
    node_id: str
    platform: str = ""

    @property
    def origin(self) -> Origin:
        """The image."""
        return self.namespace, self.reference

    @property
    def name(self) -> str:
        """The copy's name in the store. Two indexes can list the same image, so its own digest does not identify it."""
        repository = self.reference.partition("@")[0].rpartition("/")[2]
        suffix = hashlib.sha256(f"{self.reference} {self.platform}".encode()).hexdigest()[:8]
        return "-".join([*re.findall(r"[a-z0-9]+", repository[:100]), suffix])


def stack_jobs(reads: Reads) -> list[Job]:
    """Return the jobs of all stacks, including stopped ones."""
    return select(reads.rows(JOBS), "in_stack", True)


def current_origins(reads: Reads) -> set[Origin]:
    """Return the pinned images that stacks run and want a copy of."""
    return {
        (job.namespace, pin.reference)
        for job in stack_jobs(reads)
        for _, pin in pins_of(job)
        if not (pin.no_copy or pin.upload)
    }


def platform_of(node: Node) -> str:
    """Return the platform that the node pulls images for."""
    return f"linux/{(node.attributes or {}).get('cpu.arch', 'unknown')}"


def runs_docker(node: Node) -> bool:
    """Whether the node is ready and has a working Docker."""
    driver = (node.drivers or {}).get("docker")
    return node.status == "ready" and driver is not None and driver.healthy


def has_started(alloc: Allocation, task: str) -> bool:
    """Whether the task has run at least once, which proves that its node had its image."""
    state = (alloc.task_states or {}).get(task)
    return state is not None and state.started_at != ZERO_TIME


def stored_image(reads: Reads, origin: Origin, node: Node) -> Image | None:
    """Return the uploaded image with this reference, or the cluster's copy of a registry image for the node's platform."""
    namespace, reference = origin
    for image in in_namespace(reads, namespace):
        is_copy = image.origin == reference and image.platform == platform_of(node)
        if image.complete and (is_copy or image.reference == reference):
            return image
    return None


def missing_copies(reads: Reads, wanted: set[Origin]) -> Iterator[list[Fetch]]:
    """Yield, for each image and platform that no ready node stores, the nodes that could copy it."""
    wanted = _from_registries(wanted)
    started = _users(reads)
    stores = {name: NamespaceImages(reads, name) for name in {name for name, _ in wanted}}
    idle = {
        (job.namespace, pin.reference)
        for job in filter(_is_idle, stack_jobs(reads))
        for _, pin in pins_of(job)
    }
    for origin in sorted(wanted):
        store = stores[origin[0]]
        copies = [image for image in store.images if image.origin == origin[1]]
        present = {image.platform for image in copies if ready_nodes(reads, image)}
        nodes = [store.usable[node] for node in started.get(origin, ()) if node in store.usable]
        if origin in idle and not (nodes or present):
            # A service with no replicas still needs its image later.
            nodes = [node for node in store.usable.values() if runs_docker(node)]
            nodes = [node for node in nodes if platform_of(node) == platform_of(nodes[0])][:2]
        choices: dict[str, list[Fetch]] = {}
        for node in filter(runs_docker, nodes):
            if (platform := platform_of(node)) not in present and not has_full_disk(node):
                choices.setdefault(platform, []).append(Fetch(*origin, node.id, platform))
        yield from choices.values()


def standby_images(reads: Reads) -> Iterator[Fetch]:
    """Yield the images that the host of a volume's replica needs to take over its service."""
    hosts: dict[tuple[str, str], dict[str, None]] = {}
    for replica in values(reads.rows(VOLUME_REPLICAS)):
        volume = reads.host_volume(replica.namespace, replica.volume_id)
        node = reads.node(replica.node_id)
        if volume and node and not replica.retired and not has_full_disk(node):
            hosts.setdefault((volume.namespace, volume.name.partition("[")[0]), {})[node.id] = None
    for job in stack_jobs(reads) if hosts else ():
        for group in job.task_groups or ():
            for request in (group.volumes or {}).values():
                for node_id in hosts.get((job.namespace, request.source), ()):
                    yield from (Fetch(job.namespace, name, node_id) for name in _references(group))


def needed_images(reads: Reads, wanted: set[Origin], node: Node) -> list[Origin]:
    """Return the images that a node's Docker must keep, although no task uses them.

    Those are the ones that it holds for a replica, and the pinned ones that it could not load from the cluster again.
    """
    pinned = {
        (job.namespace, pin.reference) for job in stack_jobs(reads) for _, pin in pins_of(job)
    }
    needed = {fetch.origin for fetch in standby_images(reads) if fetch.node_id == node.id}
    for origin in _from_registries(pinned if has_full_disk(node) else pinned | wanted):
        # A full disk is about to lose its copies.
        copy = None if has_full_disk(node) else stored_image(reads, origin, node)
        if copy is None or not ready_nodes(reads, copy):
            needed.add(origin)
    return sorted(needed)


def service_images(
    reads: Reads, problems: Mapping[Origin, str], namespace: str = "", stack: str = ""
) -> Iterator[ServiceImage]:
    """Yield the registry images of one stack, or of all. Job files are left out, because they are never pinned."""
    for job in stack_jobs(reads):
        meta = job.meta or {}
        if JOB_FILE_KEY in meta or (
            stack and (job.namespace, owning_stack(job)) != (namespace, stack)
        ):
            continue
        for task in (task for group in job.task_groups or () for task in group.tasks or ()):
            pin = pin_of(task)
            if tag := pin.tag if pin else registry_tag(task):
                state, problem = _copy_state(reads, job.namespace, pin, problems)
                yield ServiceImage(
                    namespace=job.namespace,
                    job_id=job.id,
                    task=task.name,
                    tag=tag,
                    pin=pin,
                    copy=state,
                    copy_problem=problem,
                )


def _copy_state(
    reads: Reads, namespace: str, pin: ImagePin | None, problems: Mapping[Origin, str]
) -> tuple[CopyState, str]:
    if pin is None:
        return "failed", "it is not pinned to a digest"
    if pin.upload:
        uploads = (row for row in in_namespace(reads, namespace) if row.reference == pin.upload)
        if any(ready_nodes(reads, image) for image in uploads):
            return "stored", ""
        return "failed", "no ready node stores its upload; run `nomadpy up` to upload it again"
    if pin.no_copy:
        return "off", "the stack has opted out"
    for image in in_namespace(reads, namespace):
        if image.origin == pin.reference and ready_nodes(reads, image):
            return "stored", ""
    problem = problems.get((namespace, pin.reference), "")
    return "failed" if problem else "pending", problem


def _from_registries(origins: set[Origin]) -> set[Origin]:
    return {(namespace, name) for namespace, name in origins if not name.startswith(PREFIX)}


def _references(group: TaskGroup) -> list[str]:
    pins = filter(None, map(pulled_pin, group.tasks or ()))
    return [*(pin.reference for pin in pins), *images_of_group(group)]


def _users(reads: Reads) -> dict[Origin, dict[str, None]]:
    """Return the nodes that have run each pinned image."""
    started: dict[Origin, dict[str, None]] = {}
    for job in stack_jobs(reads):
        for alloc in reads.allocs_of_job(job.namespace, job.id):
            for task, pin in pins_of(alloc.job or job):
                if has_started(alloc, task.name):
                    started.setdefault((job.namespace, pin.reference), {})[alloc.node_id] = None
    return started


def _is_idle(job: Job) -> bool:
    """Whether no node is about to pull the job's images for a task."""
    has_replicas = any(group.count for group in job.task_groups or ())
    return job.status == "dead" or job.periodic is not None or not has_replicas
