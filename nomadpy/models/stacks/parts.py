"""The jobs of a release's step that is too large for one log entry."""

from nomadpy.models.base import Wire
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.stacks.release import StagedJob

PARTS_FORMAT = 16
"""The log format from which a release can span several entries."""


class JobStart(Wire, frozen=True, kw_only=True):
    """A job that a step registers, if its present JobModifyIndex is `enforce_index`."""

    staged: StagedJob
    evaluation: Evaluation | None = None
    enforce_index: int | None = None


class ReleasePart(Wire, frozen=True, kw_only=True):
    """Some of a step's jobs. They have no effect until the step's own entry applies all of its parts atomically."""

    write_id: str
    number: int
    starts: tuple[JobStart, ...] = ()
    waiting: tuple[StagedJob, ...] = ()
    """The jobs that stay in the release until their turn."""
