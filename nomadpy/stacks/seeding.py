"""Fill a stack's new volumes from the user's machine before any service mounts them.

The record marks each volume as incomplete before it is created, so an interrupted copy is never mistaken for data.
"""

from __future__ import annotations

import contextlib
import os
from functools import partial

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.settings import format_command
from nomadpy.api_client.views import views
from nomadpy.importers.jobs.stack import Stack
from nomadpy.importers.model import slug
from nomadpy.importers.stack_storage import INCOMPLETE, Seed
from nomadpy.models.nodes.host_volume import HostVolumeStub, index_of
from nomadpy.runtime.printable import one_line
from nomadpy.stacks.building import local_docker
from nomadpy.stacks.building.data_images import DataImages, write_file_layer
from nomadpy.stacks.record import update_record
from nomadpy.stacks.requests import delete_volume, host_volumes
from nomadpy.stacks.seed_job import fill_volume, purge_job


class Seeding:
    """The volumes that one deployment fills. Methods raise CliError."""

    def __init__(self, client: Client, namespace: str, stack: Stack) -> None:
        self._client, self._stack, self._namespace = client, stack.name, namespace
        needed = {name.partition("[")[0] for group in stack.volumes for name in group.names}
        seeds = stack.storage.seeds if stack.storage else {}
        self._seeds = {name: seed for name, seed in seeds.items() if name in needed}
        origins = stack.storage.deployed.origins if stack.storage else {}
        self._abandoned = {name for name, origin in origins.items() if origin == INCOMPLETE}
        self._images: dict[str, list[str]] = {}

    def upload(self) -> None:
        """Send the data to the image store. Call this before the volumes are created."""
        for seed in self._seeds.values():
            if not seed.written:
                _check_not_in_use(self._client, seed)
        images = DataImages(self._client, self._namespace)
        for name, seed in self._seeds.items():
            if seed.written:
                pack = partial(write_file_layer, os.path.basename(seed.path), seed.written)
                self._images[name] = [
                    images.upload_layer(slug("seed", name), seed.written.path, pack)
                ]
                continue
            self._images[name] = [images.upload(seed.path)] if seed.path else []
            for volume in seed.docker_volumes:
                export = partial(local_docker.export_volume, volume)
                source = f"the Docker volume {volume}"
                self._images[name].append(images.upload_layer(slug("seed", name), source, export))
        if self._seeds:
            self._set_origins(dict.fromkeys(self._seeds, INCOMPLETE))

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
            for name, seed in self._seeds.items():
                for volume in pending[name]:
                    if (index := index_of(volume.name)) < len(self._images[name]):
                        fill_volume(self._client, volume, self._images[name][index])
                        self._client.report(f'Seeded volume "{volume.name}"', "volume", volume.name)
                del pending[name]
                self._set_origins({name: seed.origin})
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


def _check_not_in_use(client: Client, seed: Seed) -> None:
    """A copy of a database that is being written is corrupt."""
    for volume in seed.docker_volumes:
        if containers := local_docker.writers(volume):
            raise CliError(
                f"No changes were made: {', '.join(containers)} can write to the Docker volume "
                f"{volume} while it is copied. Run `docker compose stop` first."
            )
    with contextlib.suppress(CliError):
        if seed.path and (containers := local_docker.writers(os.path.abspath(seed.path))):
            client.warn(
                one_line(
                    f"{', '.join(containers)} can write to {seed.path} while it is copied. For a "
                    "consistent copy, run `docker compose stop`, then deploy again with -reseed."
                )
            )
