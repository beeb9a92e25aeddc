"""The values that the SDK returns where the API has no suitable struct."""

from datetime import datetime
from typing import Literal

import msgspec

from nomadpy.models.base import Wire


class Submission(msgspec.Struct, frozen=True):
    """An accepted change to a job, for `wait` and `result`. `index` is the job's modify index after the change.

    With `is_run`, a warm worker executes the dispatched run, and `job_id` is that run's ID.
    """

    job_id: str
    index: int
    is_stop: bool = False
    is_run: bool = False


class Plan(msgspec.Struct, frozen=True):
    """What running a job would do. `problems` explains what cannot be placed. Pass `index` as `check_index`."""

    changed: bool
    diff: str
    problems: list[str]
    index: int


class StackDeployment(msgspec.Struct, frozen=True):
    """A stack that is up. release: 0 if the token cannot record it. urls: each deployed job's ID with a URL."""

    name: str
    release: int
    urls: list[tuple[str, str]]


class Output(msgspec.Struct, frozen=True):
    """The exit code and output of a task or command."""

    exit_code: int
    stdout: bytes
    stderr: bytes

    @property
    def text(self) -> str:
        """stdout, decoded as UTF-8."""
        return self.stdout.decode("utf-8", "replace")


class LogLine(Wire, frozen=True, kw_only=True):
    """One line of a task's output, without its newline."""

    time: datetime
    job_id: str
    alloc_id: str
    node_name: str
    task: str
    stream: Literal["stdout", "stderr"]
    message: str


class KeyEdit:
    """A KV entry in an `edit_key` block. None means that the key does not exist."""

    __slots__ = ("value",)

    def __init__(self, value: bytes | None) -> None:
        self.value = value
