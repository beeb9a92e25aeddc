"""Fill a stack's new volumes from the user's machine or from a host, before any service mounts them.

The record marks each volume as incomplete before it is created, so an interrupted copy is never mistaken for data.
"""

import os
from collections.abc import Iterable
from functools import partial

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.settings import format_command
from nomadpy.api_client.views import views
from nomadpy.api_client.volume_replicas import replication_status, set_replication
from nomadpy.importers.jobs.stack import Stack
from nomadpy.importers.model import slug
from nomadpy.importers.stack_storage import INCOMPLETE, Seed
from nomadpy.models.allocations.written_file import WrittenFile
from nomadpy.models.nodes.host_volume import HostVolumeStub, index_of
from nomadpy.runtime.printable import one_line
from nomadpy.stacks.building import local_docker
from nomadpy.stacks.building.data_images import DataImages, scan, write_file_layer
from nomadpy.stacks.building.host_copies import copy_from_host, stopped_data
from nomadpy.stacks.data_changes import written_files
from nomadpy.stacks.deployed import StackState, read_stack
from nomadpy.stacks.jobs import task_names
from nomadpy.stacks.record import update_record
from nomadpy.stacks.requests import delete_volume, host_volumes
from nomadpy.stacks.seed_job import fill_volume, purge_job
from nomadpy.stacks.stopping import stop_in_order


class Seeding:
    """The volumes that one deployment fills. Methods raise CliError."""

    def __init__(self, client: Client, namespace: str, stack: Stack) -> None:
        self._client, self._stack, self._namespace = client, stack.name, namespace
        needed = {name.partition("[")[0] for group in stack.volumes for name in group.names}
        seeds = stack.storage.seeds if stack.storage else {}
        self._seeds = {name: seed for name, seed in seeds.items() if name in needed}
        self._hosted = {name: seed for name, seed in self._seeds.items() if seed.hosted}
        self._host = stack.storage.source_host if stack.storage and self._hosted else None
        origins = stack.storage.deployed.origins if stack.storage else {}
        self._abandoned = {name for name, origin in origins.items() if origin == INCOMPLETE}
        self._job_ids = {job.id for job in stack.jobs}
        self._images: dict[str, list[str]] = {}

    def upload(self) -> None:
        """Send the data to the image store. Call this before the volumes are created."""
        if self._host:
            stopped_data(self._client, self._host, self._hosted.values())
        for seed in self._seeds.values():
            if not seed.written:
                _check_not_in_use(seed)
        images = DataImages(self._client, self._namespace)
        for name, seed in self._seeds.items():
            if seed.written:
                self._upload_written(name, seed.written)
                continue
            self._images[name] = [images.upload(seed.path)] if seed.path else []
            if seed.path and scan(seed.path).digest != seed.origin:
                raise CliError(
                    one_line(
                        f"No services were changed: {seed.path} changed while it was copied. Stop whatever "
                        "writes to it, for example with `docker compose stop`, and try again."
                    )
                )
            for volume in seed.docker_volumes:
                export = partial(local_docker.export_volume, volume)
                source = f"the Docker volume {volume}"
                self._images[name].append(images.upload_layer(slug("seed", name), source, export))
        if self._seeds:
            self._set_origins(dict.fromkeys(self._seeds, INCOMPLETE))

    def stop_writers(self, state: StackState) -> None:
        """Stop the services whose files move to volumes, and upload what they have written since the plan."""
        moving = {name: seed.written for name, seed in self._seeds.items() if seed.written}
        client, tasks = self._client, {file.task for file in moving.values()}
        jobs = [job for job in state.specs if job.id in self._job_ids and tasks & task_names(job)]
        if not jobs:
            return
        names = ", ".join(job.id for job in jobs)
        client.report(f"Stopping {names} to move written files to volumes")
        if stop_in_order(client, jobs):
            raise CliError(f"{names} may still be writing. Check that the nodes are reachable.")
        files = written_files(client, state, read_stack(client, state.namespace, state.name).specs)
        latest = {(file.task, file.path): file for file in files}
        for name, planned in moving.items():
            file = latest.get((planned.task, planned.path), planned)
            if file.content is None:
                raise CliError(one_line(f"{file.path} has grown too large to move."))
            if file.content != planned.content:
                self._upload_written(name, file)

    def _upload_written(self, name: str, file: WrittenFile) -> None:
        pack = partial(write_file_layer, os.path.basename(self._seeds[name].path), file)
        images = DataImages(self._client, self._namespace)
        self._images[name] = [images.upload_layer(slug("seed", name), file.path, pack)]

    def fill(self) -> None:
        """Copy the data into the volumes."""
        if not self._seeds and not self._abandoned:
            return
        listed = views(HostVolumeStub, host_volumes(self._client, self._namespace))
        for volume in listed:
            if volume.name.partition("[")[0] in self._abandoned:
                purge_job(self._client, volume)
                self._warn_incomplete(volume)
        pending = {
            name: [volume for volume in listed if volume.name.partition("[")[0] == name]
            for name in self._seeds
        }
        try:
            if self._host:
                self._set_origins(copy_from_host(self._client, self._host, self._hosted, pending))
                filled = [volume for name in self._hosted for volume in pending.pop(name)]
                renew_replicas(self._client, filled)
            for name in list(pending):
                for volume in pending[name]:
                    if (index := index_of(volume.name)) < len(self._images[name]):
                        fill_volume(self._client, volume, self._images[name][index])
                        self._client.report(f'Seeded volume "{volume.name}"', "volume", volume.name)
                filled = pending.pop(name)
                self._set_origins({name: self._seeds[name].origin})
                renew_replicas(self._client, filled)
        finally:
            for volume in (volume for volumes in pending.values() for volume in volumes):
                try:
                    delete_volume(self._client, volume)
                    self._client.report(
                        f'Deleted the incomplete volume "{volume.name}"', "volume", volume.name
                    )
                except CliError:
                    self._warn_incomplete(volume)

    def _warn_incomplete(self, volume: HostVolumeStub) -> None:
        words = ["-type=host", volume.id]
        delete = format_command(
            self._client.settings, "volume delete", words, namespace=self._namespace
        )
        self._client.warn(
            f'The volume "{volume.name}" is incomplete and will not be used. To delete it, run: {delete}'
        )

    def _set_origins(self, origins: dict[str, str]) -> None:
        update_record(
            self._client,
            self._namespace,
            self._stack,
            lambda record: record.origins.update(origins),
        )


def renew_replicas(client: Client, volumes: Iterable[HostVolumeStub]) -> None:
    """During a long copy, a volume gets a replica of its empty state, which would look like protection. A failure is a warning."""
    for volume in volumes:
        try:
            status = replication_status(client, volume)
            if status.time and status.policy and status.policy.enabled:
                set_replication(client, volume, status.policy)
        except CliError as error:
            client.warn(
                f'{error}\nThe replica of "{volume.name}" may be empty until its next copy.'
            )


def _check_not_in_use(seed: Seed) -> None:
    """A copy of a database that is being written is corrupt."""
    for volume in seed.docker_volumes:
        if containers := local_docker.writers(volume):
            raise CliError(
                f"No changes were made: {', '.join(containers)} can write to the Docker volume "
                f"{volume} while it is copied. Run `docker compose stop` first."
            )
