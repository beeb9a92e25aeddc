"""Commands for the releases of stacks."""

from nomadpy.fsm.commands.base import Command
from nomadpy.fsm.commands.jobs import JobRegister
from nomadpy.fsm.commands.variables import VariableSet
from nomadpy.models.stacks.observations import Observation
from nomadpy.models.stacks.parts import ReleasePart
from nomadpy.models.stacks.release import StoredRelease
from nomadpy.models.stacks.stack import StoredStack


class ReleaseWrite(Command, frozen=True, kw_only=True, omit_defaults=True, tag=140):
    """Store a release together with the jobs that it starts and its stack's history. Value: the release's ID.

    replaces: the required `predecessor_index` of the release (state/tables/releases.py). withdrawn: the job IDs and
    versions that are no longer stable.
    """

    row: StoredRelease
    replaces: int = 0
    registrations: list[JobRegister] = []
    withdrawn: list[tuple[str, int]] = []
    record: VariableSet | None = None
    """The history before log format 16."""
    stack: StoredStack | None = None
    """The history from log format 16, with the modify index that it replaces."""
    parts: tuple[str, int] | None = None
    """The write ID and the number of the parts that hold `registrations` and the row's staged jobs."""


class ReleasesDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=141):
    """Delete releases."""

    release_ids: list[str]


class ReleaseObserve(Command, frozen=True, kw_only=True, omit_defaults=True, tag=149):
    """Add an observation to a release that has not ended. The release's own indexes and times stay as they are."""

    release_id: str
    observation: Observation


class ReleaseStage(Command, frozen=True, kw_only=True, omit_defaults=True, tag=150):
    """Store one part of a later ReleaseWrite."""

    part: ReleasePart


class ReleaseUnstage(Command, frozen=True, kw_only=True, omit_defaults=True, tag=151):
    """Delete the parts of writes that did not happen."""

    write_ids: list[str]


class StackMigrate(Command, frozen=True, kw_only=True, omit_defaults=True, tag=152):
    """Move a stack's history from its record to its row. stack: None if the row exists. record: without the history."""

    stack: StoredStack | None = None
    record: VariableSet


class StackDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=153):
    """Delete a stack that has no jobs."""

    namespace: str
    name: str
