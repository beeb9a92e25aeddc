"""Decide what a container can see when it mounts a host path. All functions block."""

import os

from nomadpy.agent.alloc_dir.mount_stage import MountStage
from nomadpy.agent.alloc_dir.private_paths import ResolvedPaths, is_within
from nomadpy.agent.drivers.base import DriverError, TaskVolume


def host_source(
    path: str,
    stage: MountStage,
    private: ResolvedPaths,
    *,
    shared: bool,
    enclosing: str = "",
    rootless: bool = False,
    is_resolved: bool = False,
) -> str:
    """Return the path to give to the runtime: `path` itself, or a staged copy with the private paths in it hidden.

    shared: the container's mounts propagate to the host. enclosing: see TaskVolume. rootless: the runtime
    cannot reach the stage. is_resolved: fail at a symlink instead of following it. Raises DriverError, OSError.
    """
    can_pin = os.geteuid() == 0 and not rootless
    real = path if is_resolved else os.path.realpath(path)
    if private.is_private(real):
        raise DriverError(
            f"cannot mount {path}: it contains the agent's files, other allocations or the host's "
            "secrets. Put the files that the task needs in a separate directory"
        )
    if enclosing and not is_within(real, os.path.realpath(enclosing)):
        raise DriverError(
            f"cannot mount {path}: a symlink points outside the writable host volume {enclosing}"
        )
    hidden = [name for name in private.below(real) if os.path.lexists(os.path.join(real, name))]
    if not (hidden or enclosing):
        return path
    if hidden and (shared or not can_pin):
        raise DriverError(
            f"cannot mount {path}: it contains {os.path.join(real, hidden[0])}, which can only be "
            "hidden if the agent runs as root and propagation is not bidirectional, and not "
            "from a rootless container. Mount a subdirectory"
        )
    return stage.pin(real, hide=hidden) if can_pin else real


def volume_source(volume: TaskVolume, stage: MountStage, private: ResolvedPaths) -> str:
    """`host_source` for a host volume."""
    shared = volume.propagation == "bidirectional"
    return host_source(volume.path, stage, private, shared=shared, enclosing=volume.enclosing)
