"""Commands for the releases of stacks."""

from nomadpy.fsm.commands.base import Command
from nomadpy.fsm.commands.jobs import JobRegister
from nomadpy.fsm.commands.variables import VariableSet
from nomadpy.models.stacks.release import StoredRelease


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


class ReleasesDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=141):
    """Delete releases."""

    release_ids: list[str]
