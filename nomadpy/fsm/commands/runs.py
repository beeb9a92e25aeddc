"""Commands for runs. Results need no command, because the entry that ends a run also records its result."""

from nomadpy.fsm.commands.base import Command
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.run import Hold, RunRequest
from nomadpy.models.scheduling.evaluation import Evaluation


class RunStart(Command, frozen=True, kw_only=True, omit_defaults=True, tag=130):
    """Register a child job and its run. size: the job's bytes. Value: the ID of the run that has the idempotency key."""

    job: Job
    evaluation: Evaluation
    request: RunRequest | None = None
    retry_of: str = ""
    idempotency_key: str = ""
    fingerprint: str = ""
    size: int = 0


class RunCancel(Command, frozen=True, kw_only=True, omit_defaults=True, tag=131):
    """Stop a run's job, unless the run has finished."""

    run_id: str
    evaluation: Evaluation


class RunsDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=132):
    """Delete finished runs, and advance the retention clock to `clock_ns`."""

    run_ids: list[str] = []
    clock_ns: int = 0


class RunsCancel(Command, frozen=True, kw_only=True, omit_defaults=True, tag=142):
    """Stop the runs that have not finished. Value: their number.

    evaluations: by run ID, for those that have a job. only_queued: spare those that have started. missed_start: they end
    as timed out.
    """

    run_ids: list[str]
    evaluations: dict[str, Evaluation] = {}
    only_queued: bool = False
    missed_start: bool = False


class RunsArchive(Command, frozen=True, kw_only=True, omit_defaults=True, tag=146):
    """Move results into the archive.

    segments: the data of each new segment (state/archived_runs.py). oversized: the IDs of runs that stay uncompressed.
    """

    segments: list[bytes] = []
    oversized: list[str] = []


class RunSegmentCompact(Command, frozen=True, kw_only=True, omit_defaults=True, tag=147):
    """Replace a segment's data with a version that lacks the deleted runs at the positions `erased`."""

    number: int
    erased: tuple[int, ...]
    data: bytes


class RunSegmentsDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=148):
    """Delete segments of the archive, except for those that are too recent to be deleted early."""

    numbers: list[int]


class RunsRelease(Command, frozen=True, kw_only=True, omit_defaults=True, tag=157):
    """End this hold for the runs that still have it."""

    run_ids: list[str]
    hold: Hold
