"""Collect the images that a draft needs, and then build, upload or reuse them."""

import functools
from collections.abc import Callable

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.settings import format_command
from nomadpy.api_client.views import view
from nomadpy.importers.jobs.stack import Stack
from nomadpy.importers.saved_project import NEEDS_CHECKOUT, SavedProject
from nomadpy.importers.target import ImageSource
from nomadpy.local.builds import ImageBuilder
from nomadpy.local.docker_cli import LocalImage
from nomadpy.models.image_pins import pin_of, pins_of
from nomadpy.models.images import architecture_constraints
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.runtime.printable import one_line
from nomadpy.scheduler.operators import holds
from nomadpy.stacks.building import known_images
from nomadpy.stacks.building.known_images import image_of
from nomadpy.stacks.building.pins import deployed_pins
from nomadpy.stacks.building.private_images import PrivateImages, running_uploads
from nomadpy.stacks.building.sources import Sources
from nomadpy.stacks.cluster import check_nodes
from nomadpy.stacks.deployed import StackState
from nomadpy.stacks.jobs import job_tasks
from nomadpy.stacks.releases.secrets import reject_references
from nomadpy.stacks.requests import create_namespace

Provide = Callable[[ImageSource], str]


class ImageSources:
    """Defers builds, so that every problem in the files is found before minutes are spent on one."""

    def __init__(self) -> None:
        self._sources: list[ImageSource] = []
        self.inspected: dict[str, LocalImage] = {}
        self.uploaded: set[str] = set()
        self.private: PrivateImages | None = None
        self.builds: dict[str, str] = {}
        """See `Record.builds`."""
        self.unbuilt: set[str] = set()
        """See `Scope.unbuilt`."""

    def collect(self, source: ImageSource) -> str:
        self._sources.append(source)
        return source.tag

    def build(self, client: Client, sources: Sources, draft: Stack, state: StackState) -> Provide:
        """Check the draft, and build the images that its jobs use."""
        check_nodes(client, draft, lambda _: None)
        namespaces = sorted({job.namespace for job in draft.jobs})
        if len(namespaces) > 1:
            raise CliError(
                f"The jobs are in several namespaces ({', '.join(namespaces)}). Deploy each one with -f."
            )
        _check_types(client, draft, state)
        if sources.images is not None:
            uploads = known_images.required_uploads(draft, self._sources, sources.images)
            return self._replace_tags(uploads)
        if sources.is_read_only and not sources.saved:
            running = known_images.images_of_jobs(state.specs)
            uploads, self.unbuilt = known_images.running_images(
                draft, self._sources, running, state.record.builds
            )
            provide = self._replace_tags(uploads)
            # A deployment would upload these, so no registry must be queried for their names.
            self.uploaded |= {row.tag for row in self._sources if row.build or row.local_only}
            return provide
        if sources.saved:
            provide = self._reuse(sources.saved, draft, state)
            if sources.pull:
                self._warn_of_unpulled(client)
            return provide
        [namespace] = namespaces

        def before_upload() -> None:
            if not state.jobs and create_namespace(client, namespace):
                client.report(f'Created namespace "{namespace}"', "namespace", namespace)

        images = ImageBuilder(
            client,
            namespace,
            attached=sources.attach_builds,
            build_host=sources.build_host,
            pulled={
                image_of(task)
                for job in state.specs
                for _, task in job_tasks(job)
                if job.stable or pin_of(task)
            },
            before_upload=before_upload,
            pull=sources.pull,
            pins=deployed_pins(state) if draft.storage else None,
            uploads=functools.cache(lambda: running_uploads(client, state)),
        )
        self.private = PrivateImages(client, state, images)
        tags = images.architectures
        for job in (view(Job, text.job) for text in draft.jobs if self._sources):
            for group, task in job_tasks(job):
                cpus = _architectures(job, group, images.pool_architectures(job.node_pool))
                tags[image_of(task)] = [
                    cpu for cpu in tags.get(image_of(task), ()) if cpu in cpus
                ] or cpus
        needed = [source for source in self._sources if source.tag in tags]
        for source in needed:
            texts = [*source.build, source.dockerfile, *dict(source.secrets).values()]
            reject_references(texts, f"the build of {source.name}")
        fingerprints = known_images.build_fingerprints(needed)
        images.provide_all(needed)
        self.builds = {
            images.provide(row): fingerprints.get(row.tag, "") for row in needed if row.build
        }
        self.inspected = images.inspected
        self.uploaded = {
            source.tag
            for source in self._sources
            if source.tag in tags and images.provide(source) != source.tag
        }
        return lambda source: images.provide(source) if source.tag in tags else source.tag

    def _replace_tags(self, uploads: dict[str, str]) -> Provide:
        self.uploaded = set(uploads)
        return lambda source: uploads.get(source.tag, source.tag)

    def _reuse(self, saved: SavedProject, draft: Stack, state: StackState) -> Provide:
        pinned = {(pin.tag, pin.upload) for job in state.specs for _, pin in pins_of(job)}

        def provide(source: ImageSource) -> str:
            image = saved.image(source)
            is_pinned = (source.tag, image) in pinned and not (source.build or source.local_only)
            return source.tag if is_pinned else image

        tags = {image_of(task) for job in draft.jobs for _, task in job_tasks(job.job)}
        for source in (source for source in self._sources if source.tag in tags):
            if provide(source) != source.tag:
                self.uploaded.add(source.tag)
            elif source.build or source.local_only:
                raise CliError(
                    f"No changes were made: {source.name} needs a build or a local image. {NEEDS_CHECKOUT}"
                )
        return provide

    def _warn_of_unpulled(self, client: Client) -> None:
        local = {source.tag for source in self._sources if source.build or source.local_only}
        if tags := ", ".join(sorted(self.uploaded - local)):
            client.warn(
                one_line(
                    f"Cannot check {tags} for a new image, because it was uploaded. {NEEDS_CHECKOUT}"
                )
            )

    def references(self, provide: Provide) -> dict[str, dict[str, str]]:
        """See `SavedProject.images`."""
        references: dict[str, dict[str, str]] = {}
        for source in self._sources:
            references.setdefault(source.name, {})[source.tag] = provide(source)
        return references


def _architectures(job: Job, group: TaskGroup, present: list[str]) -> list[str]:
    """See `ImageBuilder.architectures`. present: those in the job's node pool."""
    rules = architecture_constraints(job, group)
    if any(rule.operand == "is_set" for rule in rules):
        return []
    allowed = [
        cpu
        for cpu in present
        if all(holds(rule.operand or "=", cpu, rule.r_target) for rule in rules)
    ]
    return allowed or present


def _check_types(client: Client, stack: Stack, state: StackState) -> None:
    """In a Compose file, a small edit such as adding `restart` can change a job's type."""
    present = {job.id: job for job in state.specs}
    for job in stack.jobs:
        old, new = present.get(job.id), view(Job, job.job).type or "service"
        if old and old.type != new:
            hint = format_command(
                client.settings, "job stop", ["-purge", job.id], namespace=job.namespace
            )
            raise CliError(
                f'No changes were made: job "{job.id}" would change from {old.type} to {new}, '
                f"which a rolling update cannot do. Remove it first (its volumes are kept): {hint}"
            )
