"""Runs, an extension to Nomad's API. A run is one execution of a batch job, and has one final result.

Times are Unix nanoseconds by the leader's clock, or 0.
"""

from typing import Literal

from nomadpy.models.base import Duration, Wire, always
from nomadpy.models.jobs.run_files import RunFile

RUNS_FORMAT = 14
QUEUE_FORMAT = 15
"""The log format that has start deadlines, bulk cancellation, warm workers and the archive of results."""
HOLDS_FORMAT = 16
"""The log format that has start times, rate limits, batches, and a record of each worker's failures."""

QUEUED = "queued"
RUNNING = "running"
SUCCEEDED = "succeeded"
FAILED = "failed"
TIMED_OUT = "timed_out"
CANCELED = "canceled"
SKIPPED = "skipped"
"""There was nothing to run, because every count was zero or a sysbatch job matched no node."""
STATES = (QUEUED, RUNNING, SUCCEEDED, FAILED, TIMED_OUT, CANCELED, SKIPPED)
HELD_BY_RESTORE = (
    "it may have run after the restored snapshot was saved, so it was not started again"
)
"""The reason of a run that a restore canceled."""

RESUME_KEY_PREFIX = "resume-"
"""With a canceled run's ID, this is the idempotency key of the attempt that the SDK's `map` starts in its place."""
GENERATED_KEY_PREFIX = "auto-"
"""Starts an idempotency key that only guards one request's retries. Other keys last for the whole retention."""
KEPT_KEYS_FORMAT = 16

DEFAULT_RETENTION_NS = 7 * 86_400 * 10**9
RETENTION_TICK_NS = 600 * 10**9
"""How often the leader advances the retention clock."""
MAX_INSTANCES = 1000
"""The highest count that a caller can request, and how many instances without outputs a result lists."""

Hold = Literal["", "time", "rate"]
"""What keeps a run out of its job's queue: its NotBefore time, or else the job's rate limit."""
HistoryKey = tuple[int, str]
"""A run's CreateIndex and ID, by which a job's runs are listed."""
DELETED_NAMESPACE = ""
"""The namespace of the segments that a deleted namespace left behind, until the leader has deleted them."""


class Workers(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """A `workers` block: the job's task stays alive, and gets each run as an HTTP request. See models/jobs/workers.py.

    Concurrency is the number of requests that one worker gets at a time. With a BatchSize, each has up to that many runs.
    A worker is restarted after MaxRuns. Servers set ParentIndex in the job that runs the workers, to the JobModifyIndex of
    the version that it was derived from.
    """

    min: int = 0
    max: int = 0
    concurrency: int = 0
    port: int = 0
    path: str = ""
    idle_timeout: Duration = 0
    start_timeout: Duration = 0
    batch_size: int = 0
    batch_wait: Duration = 0
    max_runs: int = 0
    parent_index: int = 0

    @property
    def capacity(self) -> int:
        """How many runs one worker can have at a time."""
        return self.concurrency * max(self.batch_size, 1)


class RunPolicy(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """A job's `runs` block: what callers can override, and what happens to results.

    Notify names the channel that gets each result. Callers are the jobs of the same namespace whose tasks can start runs.
    MaxRate is how many runs can start per second.
    """

    max_count: int = 0
    max_time_limit: Duration = 0
    max_retries: int = 0
    max_priority: int = 0
    max_cpu: int = 0
    max_memory_mb: int = 0
    max_queued: int = 0
    max_rate: float = 0
    retention: Duration = 0
    notify: str = ""
    callers: list[str] | None = None
    workers: Workers | None = None


class RunRequest(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """The parameters of a run. An omitted setting keeps the job's value.

    NotBefore is its earliest start, in Unix nanoseconds. StartWithin is how long it can stay queued after that.
    """

    meta: dict[str, str] | None = None
    payload: bytes | None = None
    count: int | None = None
    time_limit: Duration | None = None
    retries: int | None = None
    priority: int | None = None
    cpu: int | None = None
    memory_mb: int | None = None
    start_within: Duration | None = None
    not_before: int | None = None


class RunTask(Wire, frozen=True, kw_only=True):
    """How a task ended, and what it printed. ExitCode is null if it never exited. StdoutFile replaces a long Stdout.

    MemoryProblem is set if one of its processes was killed for lack of memory, even if the task then succeeded.
    """

    task: str
    exit_code: int | None = None
    signal: int = 0
    restarts: int = 0
    stdout: str = ""
    stdout_file: RunFile | None = None
    stdout_problem: str = ""
    stderr_tail: str = ""
    memory_problem: str = ""


class RunInstance(Wire, frozen=True, kw_only=True):
    """The result of one index of a group. Attempts counts its allocations, and the other fields describe the deciding one.

    OutputProblems says which entries of its output directory were left out, in a sentence for each cause.
    """

    group: str
    index: int
    state: str
    reason: str = ""
    exit_code: int | None = None
    attempts: int = 1
    alloc_id: str = ""
    node_name: str = ""
    outputs: tuple[RunFile, ...] = ()
    tasks: tuple[RunTask, ...] = ()
    output_problems: tuple[str, ...] = ()

    @property
    def warnings(self) -> tuple[str, ...]:
        """The memory problems and the output problems."""
        killed = (task for task in self.tasks if task.memory_problem)
        return (
            *(f'in task "{task.task}", {task.memory_problem}' for task in killed),
            *self.output_problems,
        )

    @property
    def files(self) -> tuple[RunFile, ...]:
        """The outputs and the stdout files."""
        return (*self.outputs, *(task.stdout_file for task in self.tasks if task.stdout_file))


class Run(Wire, frozen=True, kw_only=True):
    """A run, which never changes once it is Finished.

    JobID is the job that callers name, and RunJobID is the one that has the allocations, or empty if a worker executes the
    run. AllocID and Task are the source of Reason. QueuePosition is 1 for the job's next run to start.
    Withheld names the fields that the token cannot read.
    """

    id: str
    namespace: str
    job_id: str
    run_job_id: str
    state: str = QUEUED
    finished: bool = False
    reason: str = ""
    exit_code: int | None = None
    alloc_id: str = ""
    task: str = ""
    attempt: int = 1
    retry_of: str = ""
    priority: int = 0
    queue_position: int = 0
    meta: dict[str, str] = always(dict)
    inputs: tuple[RunFile, ...] = ()
    submit_time: int = 0
    start_time: int = 0
    finish_time: int = 0
    counts: dict[str, int] = always(dict)
    failed_indexes: dict[str, list[int]] = always(dict)
    instances: tuple[RunInstance, ...] = ()
    instances_omitted: int = 0
    withheld: tuple[str, ...] = ()
    create_index: int = 0
    modify_index: int = 0

    @property
    def files(self) -> tuple[RunFile, ...]:
        """Every file that the run refers to."""
        return (*self.inputs, *(file for instance in self.instances for file in instance.files))

    @property
    def needed_files(self) -> tuple[RunFile, ...]:
        """The files that must be kept. A run that succeeded cannot be retried, so it needs no inputs."""
        return self.files[len(self.inputs) :] if self.state == SUCCEEDED else self.files


class WarmRun(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """The progress of an unfinished run that a worker executes.

    job_index: the JobModifyIndex of its job when it was submitted, which older workers must not serve. retries: how many more
    failures are followed by an execution. worker: the allocation that executes it now. index: when that worker last had
    something to learn about it. is_delayed: it waits for its retry delay. runs_alone: it may have crashed a worker, so it
    shares none with other runs. failed_sessions: those of the workers on which it has failed. files_limit_bytes: the
    servers' limit for a namespace's run files, since HOLDS_FORMAT.
    """

    task: str
    job_index: int
    time_limit_ns: int = 0
    retries: int = 0
    retry_delay_ns: int = 0
    executions: int = 0
    failed_nodes: tuple[str, ...] = ()
    failed_sessions: tuple[str, ...] = ()
    worker: str = ""
    index: int = 0
    is_delayed: bool = False
    is_canceled: bool = False
    runs_alone: bool = False
    files_limit_bytes: int = 0


class StoredRun(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """A run, and what only the servers need.

    request: what a retry repeats. queue_key: the value of the job's `concurrency_key`. expiry_ns: a reading of the
    retention clock. size: the bytes that count toward the namespace's limit. missed_start: it is being stopped for its
    start deadline. interpolates: its request came from Nomad's dispatch route, which resolves `${...}` in parameters.
    """

    run: Run
    job_create_index: int
    job_version: int
    request: RunRequest | None = None
    idempotency_key: str = ""
    fingerprint: str = ""
    queue_key: str = ""
    expiry_ns: int = 0
    size: int = 0
    missed_start: bool = False
    warm: WarmRun | None = None
    interpolates: bool = False
    hold: Hold = ""

    @property
    def not_before_ns(self) -> int:
        """The earliest start that the caller has set, or 0."""
        return (self.request.not_before or 0) if self.request else 0

    @property
    def start_deadline_ns(self) -> int:
        """When the run expires if it is still queued, or 0."""
        if self.run.state != QUEUED or self.missed_start or self.request is None:
            return 0
        if not self.request.start_within:
            return 0
        return max(self.run.submit_time, self.not_before_ns) + self.request.start_within


class RunNotice(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """A result that a channel has not accepted yet.

    number: gives the order of delivery. job_id and size: those of the result, since QUEUE_FORMAT.
    """

    run_id: str
    namespace: str
    channel: str
    number: int
    job_id: str = ""
    size: int = 0


class RunSegment(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """A row of the archive (state/archived_runs.py): results of one job that expire together.

    data: the compressed runs, which keep their positions. deleted: the positions of deleted runs that `data` still contains.
    oversized: instead of `data`, one run at position 0 that is too large to send through the log.
    first, last, states and digests: a summary of the other runs, so that most reads can skip `data`. size: the bytes that
    count toward the namespace's limit. expiry_ns and protected_ns are readings of the retention clock: the segment is
    deleted at the first, and cannot be deleted early before the second.
    """

    number: int
    namespace: str
    job_id: str
    expiry_ns: int
    protected_ns: int
    data: bytes = b""
    oversized: StoredRun | None = None
    deleted: tuple[int, ...] = ()
    first: HistoryKey = (0, "")
    last: HistoryKey = (0, "")
    states: tuple[str, ...] = ()
    digests: tuple[str, ...] = ()
    size: int = 0


class ArchiveUsage(Wire, frozen=True, kw_only=True):
    """The total size of a job's segments."""

    namespace: str
    job_id: str
    size: int


class EarlyDeletion(Wire, frozen=True, kw_only=True):
    """The last time that a namespace's results were deleted before they expired.

    finish_time: when the newest of those results was recorded.
    """

    namespace: str
    job_id: str
    time: int
    finish_time: int
