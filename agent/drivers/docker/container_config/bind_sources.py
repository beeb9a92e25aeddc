"""Replace the bind sources in a "create container" request with ones that are safe to mount. All functions block."""

import os
from typing import Any

from nomadpy.agent.alloc_dir.mount_stage import MountStage, opened_exactly
from nomadpy.agent.alloc_dir.private_paths import PrivatePaths, is_within
from nomadpy.agent.drivers.base import DriverError, TaskConfig
from nomadpy.agent.drivers.docker.policy import VolumesPolicy
from nomadpy.agent.drivers.isolation.host_sources import host_source
from nomadpy.models.allocations.reserved_directories import AGENT_FOLDERS, SCRATCH_DIR

_SHARED = frozenset(("shared", "rshared"))


class BindSources:
    """The bind sources of one container start.

    Pins inside the allocation last until `release_sources`, because `docker cp` mounts them again.
    """

    def __init__(
        self,
        task: TaskConfig,
        private: PrivatePaths,
        *,
        rootless: bool = False,
        policy: VolumesPolicy | None = None,
    ) -> None:
        """rootless: the runtime cannot reach the agent's directories, so sources are checked but not pinned."""
        self._rootless = rootless
        self._policy = policy or VolumesPolicy()
        self._task = task
        self._private = private
        self._stage = MountStage(task.paths.task)
        self._host_pins: list[str] = []

    def secure(self, body: dict[str, Any]) -> dict[str, Any]:
        """Return the body with safe sources. Raises DriverError."""
        host = dict(body["HostConfig"])
        try:
            for folder in self._task.hidden_folders:
                # Docker would create a missing mount point as root, and follow a symlink in its place.
                path = os.path.join(os.path.realpath(self._task.paths.alloc), folder)
                with opened_exactly(path, create=True, mode=0o777):
                    pass
            host["Binds"] = [self._bind(bind) for bind in host["Binds"]]
            host["Mounts"] = [self._mount(mount) for mount in host.get("Mounts", [])]
        except OSError as cause:
            raise DriverError(f"failed to prepare a mount: {cause}", recoverable=True) from cause
        return {**body, "HostConfig": host}

    def started(self) -> None:
        """Unpin host paths: someone who deletes the data directory must not delete a volume's data with it."""
        for path in self._host_pins:
            self._stage.unpin(path)

    def _bind(self, bind: str) -> str:
        source, _, rest = bind.partition(":")
        if not source.startswith("/"):
            return bind
        shared = not _SHARED.isdisjoint(rest.partition(":")[2].split(","))
        return f"{self._source(source, shared=shared, create=True)}:{rest}"

    def _mount(self, mount: dict[str, Any]) -> dict[str, Any]:
        if mount["Type"] == "bind":
            shared = mount.get("BindOptions", {}).get("Propagation") in _SHARED
            return {**mount, "Source": self._source(mount["Source"], shared=shared, create=False)}
        driver = mount.get("VolumeOptions", {}).get("DriverConfig", {})
        device = driver.get("Options", {}).get("device", "")
        if device and "bind" in driver["Options"].get("o", ""):
            # Docker's local volume driver binds the path itself, so nothing in it can be hidden.
            path = os.path.join("/", device)
            host_source(path, self._stage, self._private.resolved(), shared=True)
        return mount

    def _source(self, path: str, *, shared: bool, create: bool) -> str:
        """create: a missing source becomes a directory, as Docker does for `volumes`."""
        task, paths = self._task, self._task.paths
        mount_sources = (mount.host_path for mount in task.mounts if mount.host_path != paths.logs)
        # No container can replace these: `_own_source` fixes them wherever their parent is mounted.
        if path in (paths.alloc, paths.local, paths.secrets, *mount_sources):
            return path
        root = os.path.realpath(os.path.dirname(paths.task))
        volume = next((volume for volume in task.volumes if volume.path == path), None)
        if volume is None and is_within(path, root):
            return self._own_source(path, root, create=create)
        enclosing = volume.enclosing if volume else ""
        private = self._private.resolved()
        if volume is None and not self._policy.enabled:
            create = create and not private.is_private(path)
            enclosing = self._allowed_root(path, shared=shared, create=create)
        safe_source = host_source(
            path,
            self._stage,
            private,
            shared=shared,
            enclosing=enclosing,
            rootless=self._rootless,
            is_resolved=volume is None and bool(enclosing),
        )
        if is_within(safe_source, self._stage.path):
            self._host_pins.append(safe_source)
        return safe_source

    def _allowed_root(self, path: str, *, shared: bool, create: bool) -> str:
        """Return the directory to pin `path` within, since another task can swap its parts for symlinks."""
        # Any other host path has passed the driver's checks only because it is granted.
        root = self._policy.allowed_root(path) or (path if self._task.grants else "")
        if not root:
            return ""
        if shared:
            raise DriverError(
                f"cannot mount {path}: shared propagation needs volumes {{ enabled = true }}"
            )
        if path != root and (self._rootless or os.geteuid() != 0):
            raise DriverError(
                f"cannot mount {path}: unless the agent and the runtime run as root, only {root} itself can be mounted"
            )
        with opened_exactly(path, create=create):
            return root

    def _own_source(self, path: str, root: str, *, create: bool) -> str:
        first, _, rest = os.path.relpath(path, root).partition("/")
        if first in AGENT_FOLDERS:
            raise DriverError(f"cannot mount {path}: it contains the agent's files")
        mode = 0o777 if is_within(path, os.path.join(root, SCRATCH_DIR)) else 0o755
        with opened_exactly(path, create=create, mode=mode):
            pass
        if os.geteuid() != 0 or self._rootless:
            return path
        if first == ".":
            return self._stage.pin(path, hide=AGENT_FOLDERS)
        if not rest and first != os.path.basename(self._task.paths.alloc):
            return self._stage.pin_with_fixed(path, ("local", "secrets"))
        return self._stage.pin(path)


def release_sources(task: TaskConfig) -> None:
    """Remove the pins of a task, whichever agent process created them. Raises OSError."""
    MountStage(task.paths.task).release()
