"""Warm workers: allocations that stay alive and get the runs of their parent job as HTTP requests."""

from typing import Literal

from nomadpy.models.base import Wire, always
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.run import Workers
from nomadpy.models.jobs.run_files import RunFile, TaskOutput

JOB_SUFFIX = "/workers"
PORT_LABEL = "worker"
"""The dynamic port that servers add for a worker on the host's network."""
DEFAULT_PORT = 8000
MAX_WORKERS = 1000
MAX_CONCURRENCY = 100
MAX_BATCH_SIZE = 256
MAX_CAPACITY = 1024
"""The most runs that one worker can have, in all of its batches."""
MAX_DRAIN_S = 3600
"""How long an update or a drain waits for runs. It is the default deadline of a drain."""
INLINE_BYTES = 16 << 10
"""How much of a response is part of the result itself."""

RUN_HEADER = "Nomad-Run-Id"
EXECUTION_HEADER = "Nomad-Execution"
BATCH_HEADER = "Nomad-Batch"
TOKEN_HEADER = "Nomad-Worker-Token"  # noqa: S105
PAYLOAD_HEADER = "Nomad-Payload"
"""Present if the body is the run's payload, which may be JSON too."""
RESTART_HEADER = "Nomad-Worker-Restart"
"""In a response: the worker asks to be restarted."""
KEEPS_RESULTS_HEADER = "Nomad-Worker-Keeps-Results"
"""In the response to a probe: the worker responds to probes while it is busy, and keeps each result until FORGET_HEADER names
it. A repeated POST or a GET for an execution returns its result, and a DELETE asks to stop it.
"""
FORGET_HEADER = "Nomad-Forget"
RESULT_FOLLOWS_HEADER = "Nomad-Result-Follows"
"""In a response: the body is only live output. A stream cannot change its status, so a GET returns the result."""
PORT_VARIABLE = "PORT"
HOST_VARIABLE = "NOMAD_WORKER_HOST"
TOKEN_VARIABLE = "NOMAD_WORKER_TOKEN"  # noqa: S105
FILE_FIELD = "input"
PAYLOAD_FIELD = "Payload"
BATCH_FIELD = "Runs"
BROKEN_EVENT = "Broken Worker"
"""The type of the task event that explains why the servers replace a worker."""

Ending = Literal[
    "succeeded", "rejected", "failed", "timed_out", "canceled", "interrupted", "crashed_in_company"
]
"""How an execution ended. Only `failed` uses a retry. An `interrupted` run is not at fault, and is executed again.
If a worker crashes with several runs, any of them may be at fault, so each is executed again without other runs.
"""
Availability = Literal["ready", "draining", "gone"]


class Suspicion(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """The evidence against a worker since its last success. See feature_state/broken_workers.py."""

    failures: int
    """How many runs it has failed that no other worker has."""
    run_ids: tuple[str, ...]
    """The last of those runs."""
    time_ns: int
    """When the last one failed."""
    successes_elsewhere: int = 0
    """How many runs other workers have finished in a row, since the last strike that this gave."""
    strikes: int = 0
    """How often other workers have succeeded where this one failed."""


class Worker(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """A row of the workers table: an allocation whose task responds.

    job_id: the job that callers name. session: changes whenever its node may have forgotten its runs. index: when the session began.
    wants_replacement: it takes no more runs, and will restart when it has none. fault: why the servers consider it broken.
    """

    alloc_id: str
    namespace: str
    job_id: str
    node_id: str
    session: str
    index: int
    is_accepting: bool = always(lambda: True)
    wants_replacement: bool = False
    suspicion: Suspicion | None = None
    fault: str = ""


class BatchedRun(Wire, frozen=True, kw_only=True):
    """An element of a batch request."""

    run_id: str
    execution: int
    meta: dict[str, str]
    payload: bytes


class BatchedResult(
    Wire, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True
):
    """An element of the response to a batch. A body that is not a string is stored as JSON."""

    status: int = 200
    body: object = ""
    base64: bool = False


class Outcome(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """The end of one execution of a run. Its files are already stored."""

    run_id: str
    execution: int
    ending: Ending
    reason: str = ""
    printed: TaskOutput | None = None
    outputs: tuple[RunFile, ...] = ()

    @property
    def files(self) -> tuple[RunFile, ...]:
        """The outputs and the stdout file."""
        stdout = self.printed.stdout_file if self.printed else None
        return (*self.outputs, stdout) if stdout else self.outputs


class WorkerUpdate(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """What a node reports about one worker: an outcome, or else a new availability."""

    alloc_id: str
    session: str
    outcome: Outcome | None = None
    availability: Availability | None = None
    wants_replacement: bool = False


def execution_key(run_id: str, execution: int) -> str:
    """Return the name of one execution of a run, as in FORGET_HEADER."""
    return f"{run_id}.{execution}"


def workers_of(job: Job | None) -> Workers | None:
    """Return the `workers` block of a job, or of the job that runs its workers."""
    return job.run_policy.workers if job is not None and job.run_policy is not None else None


def runs_workers(job: Job | None) -> bool:
    """Whether this is the child job that servers derive from a `workers` block."""
    return (
        job is not None
        and workers_of(job) is not None
        and job.type == "service"
        and job.id == job.parent_id + JOB_SUFFIX
    )
