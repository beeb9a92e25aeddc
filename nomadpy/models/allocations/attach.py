"""The exec commands that the Docker driver handles itself."""

from typing import Annotated, Literal

import msgspec

ATTACH_COMMAND = ["nomadpy:attach"]
"""Starts a task with `attach = true`, and connects to its main process."""
EXEC_WITH = "nomadpy:exec"
"""Takes `ExecSettings` as JSON, and then the command."""
COPY_OUT = "nomadpy:copy-out"
"""Takes a path, and prints a tar archive."""
COPY_IN = "nomadpy:copy-in"
"""Takes the destination and the source's base name. Each input message is a `CopiedEntry` as JSON, or part of its data."""
AS_ROOT = (EXEC_WITH, COPY_OUT, COPY_IN)
"""These are not limited to the task's user, so they also require the permission to change that user."""
NOT_IN_CONTAINER = "no such file or directory in the container"
"""What a copy prints for a missing path. Clients of every version match it."""
MAX_COPY_BYTES = 20 << 30
MAX_COPY_ENTRIES = 500_000


class ExecSettings(msgspec.Struct, frozen=True, omit_defaults=True, rename="pascal"):
    """Fields of Docker's exec request."""

    user: str = ""
    working_dir: str = ""
    env: list[str] = []


class CopiedEntry(msgspec.Struct, frozen=True):
    """name: relative to the source, whose own entry comes first. The last entry is `end`."""

    kind: Literal["file", "directory", "link", "end"]
    name: str = ""
    mode: int = 0
    time_s: int = 0
    size: Annotated[int, msgspec.Meta(ge=0)] = 0
    target: str = ""
