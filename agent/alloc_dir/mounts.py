"""List and detach the host's mounts, and mount overlays. All functions block and raise OSError."""

import errno
import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from nomadpy.agent.alloc_dir.mount_table import MountTable
from nomadpy.runtime import libc
from nomadpy.runtime.descriptors import open_fd

# No distribution assigns this ID, and it is mapped in the usual user namespaces.
_UNPRIVILEGED_ID = 65533


def unmount(path: str) -> None:
    """Detach a mount and the mounts below it. A path that is not a mount point is not an error."""
    try:
        libc.umount(path, libc.MNT_DETACH | libc.UMOUNT_NOFOLLOW)
    except OSError as cause:
        if cause.errno not in (errno.EINVAL, errno.ENOENT):
            raise


def unmount_binds(path: str) -> None:
    """Detach a mount point that has recursive binds in it, without unmounting anything below their sources."""
    libc.mount("none", path, flags=libc.MS_REC | libc.MS_PRIVATE)
    unmount(path)


def remove_mount_point(path: str) -> None:
    """Remove an unmounted file or empty directory, and detach the copies of its mounts that remain elsewhere.

    If its parent is a shared bind mount, each mount was propagated to the parent's peers. `unmount_binds` leaves those
    copies, and some have no path, such as the one underneath a directory that is bound onto itself.
    """
    remove = os.rmdir if os.path.isdir(path) else os.unlink
    try:
        remove(path)
    except FileNotFoundError:
        return
    except OSError as cause:
        if cause.errno != errno.EBUSY:
            raise
        directory, name = os.path.split(path)
        # The kernel detaches a removed file's mounts, without propagation, if all are in other namespaces.
        with open_fd(directory, os.O_PATH) as parent, ThreadPoolExecutor(1) as thread:
            thread.submit(_in_empty_namespace, lambda: remove(name, dir_fd=parent)).result()


def _in_empty_namespace(action: Callable[[], None]) -> None:
    """Run `action` in a new mount namespace with no mounts. The calling thread is unusable afterward."""
    libc.unshare(libc.CLONE_NEWNS, "mount namespace")
    unmount_binds("/")
    action()


def mount_points() -> list[str]:
    """Return the mount points of this process, sorted."""
    return sorted({mount.point for mount in MountTable().mounts})


def mount_public_overlay(layer: str, source: str, target: str) -> None:
    """Mount `layer` over `source`, read-only, so that only world-readable files are accessible.

    overlayfs checks each access twice: the caller's credentials against the merged file, and the mounter's against the
    underlying one. So it is mounted by a thread that owns nothing and cannot override permissions. This also holds
    for files that are created later, and costs nothing per file.
    """
    descriptors: list[int] = []
    try:
        descriptors.extend(os.open(path, os.O_PATH) for path in (layer, source, target))
        os.chmod(target, 0o700)
        # Use a dedicated thread, because its credentials are never restored.
        with ThreadPoolExecutor(1) as thread:
            thread.submit(_mount_unprivileged, *map(path_of, descriptors)).result()
    finally:
        for descriptor in descriptors:
            os.close(descriptor)


def path_of(descriptor: int) -> str:
    """Return a path that leads to an open file, whatever happens to its name."""
    return f"/proc/self/fd/{descriptor}"


def _mount_unprivileged(layer: str, source: str, target: str) -> None:
    libc.set_thread_fs_identity(_UNPRIVILEGED_ID, _UNPRIVILEGED_ID)
    # Check the effect: only root can read the target.
    try:
        os.listdir(target)
    except PermissionError:
        libc.mount("overlay", target, "overlay", libc.MS_RDONLY, f"lowerdir={layer}:{source}")
    else:
        raise OSError(errno.EPERM, "the agent cannot drop its file system privileges")
