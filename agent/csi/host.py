"""The sockets and directories that a client shares with CSI plugins. The simulator replaces `PluginHost`."""

import asyncio
import contextlib
import errno
import hashlib
import importlib
import os
import re
import stat
from pathlib import Path

from nomadpy.agent.alloc_dir.safe_directories import open_below, remove_tree
from nomadpy.models.csi.capability import Message

_GRPC_CLIENT = "nomadpy.agent.csi.grpc_client"


class StatusError(Exception):
    """A failed gRPC call. status: the name of its status code."""

    def __init__(self, status: str, message: str) -> None:
        super().__init__(f"{status}: {message}")
        self.status = status


def directory_name(*parts: str) -> str:
    """Return a readable file name that is safe and unique for any text."""
    digest = hashlib.sha256("\0".join(parts).encode()).hexdigest()[:16]
    return f"{re.sub(r'[^A-Za-z0-9_-]', '_', parts[-1])[:24]}-{digest}"


class PluginHost:
    """A plugin can write anywhere below its root directory, so nothing here follows symlinks or deletes recursively there.

    Methods that take a `root` and a `relative` path raise OSError.
    """

    async def call(self, socket: str, method: str, request: Message, timeout_s: float) -> Message:
        """Call a method such as "Node/NodeGetInfo". Raises StatusError."""
        client = await asyncio.to_thread(importlib.import_module, _GRPC_CLIENT)
        reply: Message = await client.call(socket, method, request, timeout_s)
        return reply

    async def make_socket_directory(self, path: str) -> None:
        """Create an empty directory in which a plugin that runs as any user can listen."""
        await self.remove_socket_directory(path)
        await asyncio.to_thread(_make_socket_directory, Path(path))

    async def remove_socket_directory(self, path: str) -> None:
        """Remove the directory, if it exists."""
        await asyncio.to_thread(remove_tree, Path(path))

    async def make_directory(self, root: str, relative: str = "") -> None:
        """Create a directory and its parents."""
        await asyncio.to_thread(_make_directory, Path(root), relative)

    async def remove_directory(self, root: str, relative: str) -> None:
        """Remove an empty directory or file, if it exists. Fails for a mount point."""
        await asyncio.to_thread(_remove, Path(root), relative)

    async def list_directory(self, root: str, relative: str) -> list[str]:
        """Return the names in a directory, or none if it does not exist."""
        try:
            return sorted(await asyncio.to_thread(os.listdir, os.path.join(root, relative)))
        except FileNotFoundError:
            return []

    async def check_published(self, root: str, relative: str) -> None:
        """Verify that the plugin put something at the path, and that it does not lead elsewhere on the host."""
        await asyncio.to_thread(_check_published, root, relative)


def _make_socket_directory(path: Path) -> None:
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    path.mkdir()
    path.chmod(0o777)


def _make_directory(root: Path, relative: str) -> None:
    root.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    os.close(open_below(root.parent, [root.name, *filter(None, relative.split("/"))]))


def _remove(root: Path, relative: str) -> None:
    if not os.path.lexists(root / relative):
        return
    *parents, name = relative.split("/")
    parent = open_below(root, parents)
    try:
        with contextlib.suppress(FileNotFoundError):
            is_directory = stat.S_ISDIR(os.lstat(name, dir_fd=parent).st_mode)
            (os.rmdir if is_directory else os.unlink)(name, dir_fd=parent)
    finally:
        os.close(parent)


def _check_published(root: str, relative: str) -> None:
    path = os.path.join(os.path.realpath(root), relative)
    if os.path.realpath(path) != path:
        raise OSError(errno.ELOOP, "the plugin published a symlink instead of a mount")
    if not os.path.exists(path):
        raise OSError(
            errno.ENOENT,
            "the plugin reported success, but nothing is mounted; check that its task is privileged",
        )
