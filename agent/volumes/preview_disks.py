"""Keep a preview's volume on an ext4 image of its own, so that a fault can fill it or discard its unsynced writes.

Tasks see only a directory inside the file system, and never the image that the kernel parses.
"""

import asyncio
import contextlib
import fcntl
import os
import shutil
import struct
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

from nomadpy.runtime import libc, programs
from nomadpy.runtime.files.presence import exists

SIZE_BYTES = 10 << 30
_BLOCK_BYTES = 1024
"""The smallest size, because a full disk still accepts appends until a file's last block is used up."""
_DATA = ("preview-disk", "data")
_EXT4_IOC_SHUTDOWN = 0x8004587D
_NO_LOG_FLUSH = struct.pack("I", 2)
_COMMAND_S = 30.0
_POLL_S = 0.05


class PreviewDisk:
    """One volume's directory. Methods raise OSError. Except for `locked`, they block and need the lock."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.data = directory.joinpath(*_DATA)
        self._mount_point = self.data.parent
        self._image = directory / "image"
        self._cut_marker = directory / "cut"

    @classmethod
    def holding(cls, path: str) -> PreviewDisk | None:
        """Return the disk whose `data` is a path, going by its name."""
        return cls(Path(path).parents[1]) if Path(path).parts[-2:] == _DATA else None

    @contextlib.asynccontextmanager
    async def locked(self) -> AsyncIterator[None]:
        """Keep tasks from starting on the disk, and anyone else from mounting it."""
        descriptor = os.open(self.directory, os.O_RDONLY | os.O_DIRECTORY)
        try:
            while True:
                try:
                    fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    break
                except BlockingIOError:
                    await asyncio.sleep(_POLL_S)
            yield
        finally:
            os.close(descriptor)

    def format(self) -> None:
        """Create the sparse image, unless it exists."""
        if exists(self._image):
            return
        partial = self._image.with_suffix(".new")
        partial.touch(mode=0o600)
        os.truncate(partial, SIZE_BYTES)
        options = "lazy_itable_init=1,lazy_journal_init=1"
        command = ["mkfs.ext4", "-qF", "-m0", f"-b{_BLOCK_BYTES}", "-E", options, str(partial)]
        programs.run(command, _COMMAND_S)
        partial.rename(self._image)

    def power_on(self) -> None:
        """Mount the image, which replays its journal. This also finishes a cut that a crash interrupted."""
        if exists(self._cut_marker):
            self.power_off()
        if self._mount_point.is_mount():
            return
        self._mount_point.mkdir(exist_ok=True)
        # `mount -o loop` would reuse the former device, and its dead file system, while anything still holds it.
        attach = ["losetup", "--find", "--show", str(self._image)]
        device = programs.run(attach, _COMMAND_S).stdout.strip()
        try:
            flags = libc.MS_NOSUID | libc.MS_NODEV
            libc.mount(device, str(self._mount_point), "ext4", flags, "noinit_itable")
        finally:
            # The kernel defers this until the file system is unmounted.
            programs.run(["losetup", "--detach", device], _COMMAND_S)

    def power_off(self) -> None:
        """Unmount the image without flushing its data or its journal."""
        if self._mount_point.is_mount():
            self._cut_marker.touch()
            self._shut_down()
            libc.umount(str(self._mount_point), libc.MNT_DETACH)
        self._cut_marker.unlink(missing_ok=True)

    def sync(self) -> None:
        """Write everything to the image, where it survives a power cut."""
        with self.root() as descriptor:
            libc.syncfs(descriptor)

    @contextlib.contextmanager
    def root(self) -> Iterator[int]:
        """Open the file system's root directory, and prove that it is the image's and not the host's."""
        descriptor = os.open(self._mount_point, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
        try:
            device = os.fstat(descriptor).st_dev
            backing = Path(
                f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop/backing_file"
            )
            if not (exists(backing) and self._image.samefile(backing.read_text().rstrip("\n"))):
                raise OSError(f"{self._mount_point} is not a mount of the preview's disk image")
            yield descriptor
        finally:
            os.close(descriptor)

    def _shut_down(self) -> None:
        with self.root() as descriptor:
            fcntl.ioctl(descriptor, _EXT4_IOC_SHUTDOWN, _NO_LOG_FLUSH)


def is_supported() -> bool:
    """Return whether this host has loop devices and mkfs.ext4."""
    return os.path.exists("/dev/loop-control") and shutil.which("mkfs.ext4") is not None


async def wait_for_power(path: str) -> None:
    """Wait until a volume is not in the middle of a power cut. The caller checks that it exists."""
    if disk := PreviewDisk.holding(path):
        with contextlib.suppress(OSError):
            async with disk.locked():
                pass
