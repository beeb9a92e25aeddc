"""What a project has on a host from running there under Docker Compose."""

from typing import Literal

import msgspec

from nomadpy.models.base import Wire


class ComposeData(Wire, frozen=True, kw_only=True):
    """A Docker volume, or a directory or file that a container mounts writable.

    source: the volume's name, or the path. key: a named volume's key in the Compose file. writers: the running containers
    that can change it. problem: why it cannot be copied. digest: the SHA-256 of a small file. change_time: the latest
    modification, in Unix nanoseconds, if it was requested. created: a volume's creation time, as Docker reports it.
    """

    kind: Literal["volume", "directory", "file"] = "volume"
    source: str = ""
    path: str = ""
    key: str = ""
    writers: tuple[str, ...] = ()
    problem: str = ""
    digest: str = ""
    change_time: int = 0
    created: str = ""

    @property
    def label(self) -> str:
        """Its name in messages. An anonymous volume's is abbreviated."""
        is_anonymous = self.kind == "volume" and len(self.source) == 64
        return self.source[:12] if is_anonymous else self.source


class ComposeContainer(Wire, frozen=True, kw_only=True):
    """A service's container. ports: those that it holds on the host. mounts: the source of the data at each path."""

    name: str = ""
    service: str = ""
    running: bool = False
    ports: tuple[str, ...] = ()
    mounts: dict[str, str] = msgspec.field(default_factory=dict)


class ComposeProject(Wire, frozen=True, kw_only=True):
    """A project's containers, in the order of their replica numbers, and its data."""

    containers: tuple[ComposeContainer, ...] = ()
    data: tuple[ComposeData, ...] = ()
