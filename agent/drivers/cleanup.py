"""Optional interfaces through which built-in drivers clean up after failures. Not part of the plugin API."""

from typing import Protocol, runtime_checkable

from nomadpy.agent.drivers.base import TaskConfig, TaskPaths


@runtime_checkable
class PurgesTasks(Protocol):
    """A driver that can find a task without its handle."""

    async def purge_task(self, task_id: str, paths: TaskPaths) -> None:
        """Kill and remove every attempt of a task. Raises DriverError or OSError unless nothing remains."""
        ...


@runtime_checkable
class KeepsFiles(Protocol):
    """A driver that can restart a task with the files that it wrote outside its mounts."""

    async def shelve_task(self, task_id: str, paths: TaskPaths) -> None:
        """Like `purge_task`, but keep those files for the next start."""
        ...

    async def discard_files(self, task_id: str, paths: TaskPaths) -> None:
        """Like `purge_task`, and also remove what `shelve_task` kept."""
        ...


@runtime_checkable
class MountsVolumes(Protocol):
    """A driver whose config can mount storage in addition to the task's `volume_mount` blocks."""

    def writable_sources(self, task: TaskConfig) -> list[str]:
        """Return the host paths and Docker volume names that the config mounts read-write."""
        ...


class ContainerOwner(Protocol):
    """The client, as a container sweep sees it."""

    def is_active(self, alloc_id: str) -> bool:
        """Return whether the allocation is on this client and not terminal."""
        ...

    def removed(self, alloc_id: str, what: str) -> None:
        """Report that an orphan was removed."""
        ...


@runtime_checkable
class SweepsContainers(Protocol):
    """A driver that removes dangling containers."""

    async def sweep_containers(self, owner: ContainerOwner) -> None:
        """Remove the containers of inactive allocations, now and periodically. Failures are logged."""
        ...
