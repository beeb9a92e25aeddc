"""What an import knows about where its jobs will run, and where their images come from."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from nomadpy.jobspec.data_mounts import DataMount
from nomadpy.models.access.grant import (
    Grant,
)

RESERVED_MB = 1024
"""What a service without a memory limit reserves, and is limited to, where it cannot borrow memory."""
ENCRYPTED_MOUNTS = "image_mount_key"
NEWER_OPTIONS = ("post_start", "pre_stop", "writable_copies", ENCRYPTED_MOUNTS)
"""The `docker` options that a node must list in DOCKER_OPTIONS_ATTRIBUTE."""


class Cluster(NamedTuple):
    """The cluster that the jobs are for. The defaults describe one created by `cluster init`.

    network: whether the cluster network is enabled. borrow_mb: how much memory a task without a limit may use
    without reserving it, or 0 if it must reserve all that it may use.
    """

    network: bool = True
    borrow_mb: int = 0
    allowed_paths: frozenset[str] = frozenset()
    """The host directories in the nodes' `allowed_paths`."""
    former_borrow_mb: int = 0
    """What earlier releases chose. A running stack keeps that limit, because a change would replace its containers."""
    grants: tuple[Grant, ...] = ()
    missing_options: frozenset[str] = frozenset()
    """The NEWER_OPTIONS that some node lacks."""


class Destination(NamedTuple):
    """A namespace as a Kubernetes stack finds it. The defaults describe a new one.

    volumes: its host volumes, without instance indexes. mounts: those of the stack's jobs, by job. started: the stack's jobs that
    have run. may_borrow: whether a task may use memory that it has not reserved.
    """

    volumes: frozenset[str] = frozenset()
    mounts: Mapping[str, Sequence[DataMount]] = {}
    started: frozenset[str] = frozenset()
    may_borrow: bool = True


class ImageSource(NamedTuple):
    """An image that may be on the user's machine.

    name: its name in the cluster. tag: its name in the local Docker. build: the arguments of `docker build`, or none
    for an existing image. dockerfile: the text of an inline Dockerfile. local_only: whether it must not be pulled.
    secrets: environment variables for the build. bases: the images to build first, in order. has_login: whether the task
    has its own registry credentials.
    """

    name: str
    tag: str
    build: tuple[str, ...] = ()
    dockerfile: str = ""
    local_only: bool = False
    secrets: tuple[tuple[str, str], ...] = ()
    bases: tuple[ImageSource, ...] = ()
    has_login: bool = False

    def __repr__(self) -> str:
        """Omit the secrets."""
        return f"ImageSource({self.name!r}, {self.tag!r})"
