"""Mount the files of cluster images in a container, read-only.

Docker unpacks each image once per task, into a directory that no task can reach. The directory gets its final name
only when it is complete.
"""

import asyncio
import hashlib
import os
import shutil
import tarfile
import tempfile
from contextlib import aclosing, suppress
from functools import partial
from pathlib import Path
from typing import IO, Any

from nomadpy.agent.drivers.base import DriverError, Preparing, TaskConfig
from nomadpy.agent.drivers.docker.engine import DockerEngine
from nomadpy.agent.drivers.docker.files.seeding import copy_from_image
from nomadpy.agent.drivers.docker.image.images import Images
from nomadpy.agent.drivers.docker.policy import DockerTaskConfig, ImageMount
from nomadpy.models.allocations.reserved_directories import STATE_DIR
from nomadpy.models.images import DATA_DIRECTORY
from nomadpy.pki import mounted_files

_GZIP_MAGIC = b"\x1f\x8b\x08"


async def unpack_images(
    engine: DockerEngine,
    images: Images,
    task: TaskConfig,
    config: DockerTaskConfig,
    preparing: Preparing,
) -> None:
    """Unpack the images that the task does not have yet. Raises DriverError."""
    for mount in config.image_mount:
        directory = _directory(task, mount)
        if await asyncio.to_thread(directory.exists):
            continue
        source = DockerTaskConfig(image=mount.image, image_pull_timeout=config.image_pull_timeout)
        image = await images.ensure(task, source, preparing)
        try:
            staging = await asyncio.to_thread(_new_staging, directory.parent)
            fill = partial(_unseal, engine, mount, directory.parent) if mount.key else None
            await copy_from_image(engine, task, image.id, DATA_DIRECTORY, staging, fill)
            await asyncio.to_thread(os.rename, staging, directory)
        except OSError as cause:
            message = f"failed to unpack the files for {mount.target}: {cause}"
            raise DriverError(message, recoverable=True) from cause
        finally:
            images.release(image.id)


async def _unseal(engine: DockerEngine, mount: ImageMount, scratch: Path, container: str) -> None:
    """Decrypt the archive in a helper container's image, and have Docker extract it there."""
    with tempfile.TemporaryFile(dir=scratch) as plain:
        with tempfile.TemporaryFile(dir=scratch) as sealed:
            chunks = engine.read_files(container, f"/{mounted_files.SEALED_FILE}")
            async with aclosing(chunks):
                async for chunk in chunks:
                    await asyncio.to_thread(sealed.write, chunk)
            await asyncio.to_thread(_decrypt, mount, sealed, plain)
        await engine.write_files(container, "/", plain)


def _decrypt(mount: ImageMount, sealed: IO[bytes], plain: IO[bytes]) -> None:
    """sealed: a tar archive with the encrypted file. Raises DriverError and OSError."""
    sealed.seek(0)
    with suppress(tarfile.TarError, ValueError), tarfile.open(fileobj=sealed, mode="r:") as archive:
        member = archive.next()
        if member and member.isfile() and (file := archive.extractfile(member)):
            mounted_files.decrypt(mount.key, file, plain)
    plain.seek(0)
    if plain.read(len(_GZIP_MAGIC)) != _GZIP_MAGIC:
        raise DriverError(f"image_mount {mount.target}: the key does not decrypt this image")
    plain.seek(0)


def add_image_binds(
    body: dict[str, Any], task: TaskConfig, config: DockerTaskConfig, selinux_label: str
) -> None:
    """Add the unpacked images to a create request. Blocks. Raises DriverError."""
    options = f"ro,{selinux_label}" if selinux_label else "ro"
    for mount in config.image_mount:
        source = _directory(task, mount) / mount.file
        # Docker would follow a symlink on the host.
        if source.is_symlink() or not (source.is_file() if mount.file else source.is_dir()):
            raise DriverError(
                f"image_mount {mount.target}: the image has no regular file or directory at "
                f"{DATA_DIRECTORY}/{mount.file}"
            )
        body["HostConfig"]["Binds"].append(f"{source}:{mount.target}:{options}")


def _directory(task: TaskConfig, mount: ImageMount) -> Path:
    name = hashlib.sha256(mount.image.encode()).hexdigest()[:32]
    return Path(task.paths.alloc).parent / STATE_DIR / f"{task.task}.images" / name


def _new_staging(parent: Path) -> str:
    """Use a new name each time, because Docker may still be copying for an agent that has exited."""
    parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    for abandoned in parent.glob("staging-*"):
        shutil.rmtree(abandoned, ignore_errors=True)
    return tempfile.mkdtemp(prefix="staging-", dir=parent)
