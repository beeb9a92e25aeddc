"""Requests about runs, from callers and from the nodes of warm workers."""

from nomadpy.models.calls.base import Call
from nomadpy.models.envelope import QueryOptions, WriteOptions
from nomadpy.models.images import Blob
from nomadpy.models.jobs.run import RunRequest
from nomadpy.models.jobs.run_files import RunFile
from nomadpy.models.jobs.run_outputs import RunOutput
from nomadpy.models.jobs.workers import WorkerUpdate

END_OF_FILE = b""
"""The chunk that follows each file of an upload."""
LOG_PIECE_BYTES = 256 << 10


class RunSubmit(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Run.Submit.

    inputs: files that are already stored. check_only: make every check, and store nothing. will_wait: reject a caller
    that could not read the result. wait_ns: how long to wait for a warm worker's result, which saves a second call.
    """

    job_id: str
    request: RunRequest = RunRequest()
    inputs: tuple[RunFile, ...] = ()
    idempotency_key: str = ""
    check_only: bool = False
    will_wait: bool = False
    wait_ns: int = 0
    options: WriteOptions = WriteOptions()

    def __repr__(self) -> str:
        """Omit the caller's data."""
        return f"RunSubmit({self.job_id!r})"


class RunRetry(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Run.Retry."""

    id: str
    idempotency_key: str = ""
    options: WriteOptions = WriteOptions()


class UploadRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """node_id: the client that is closest to the caller, or ""."""

    job_id: str
    node_id: str = ""
    options: WriteOptions = WriteOptions()


class DownloadRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Selects an output by name, or stdout if there is none. The next fields narrow down the task.

    length: the most bytes to send. Older servers ignore it, and send the rest of the file.
    """

    run_id: str
    name: str = ""
    group: str = ""
    index: int | None = None
    alloc: str = ""
    task: str = ""
    offset: int = 0
    length: int | None = None
    options: QueryOptions = QueryOptions()


class OutputsRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """RunFile.FindOutputs. The namespace is that of the run that will get them."""

    sources: tuple[RunOutput, ...]
    options: QueryOptions = QueryOptions()


class FoundOutputs(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Stored outputs, under their names as inputs."""

    files: tuple[RunFile, ...] = ()


class LogRead(Call, frozen=True, kw_only=True, omit_defaults=True):
    """RunFile.ReadLog. cursor: that of the previous reply."""

    run_id: str
    group: str = ""
    index: int | None = None
    task: str = ""
    cursor: str = ""
    options: QueryOptions = QueryOptions()


class LogPosition(Call, frozen=True):
    """The number of a rotated log file, and an offset in it."""

    file: int
    offset: int


class NodeLogRead(Call, frozen=True, kw_only=True, omit_defaults=True):
    """ClientRunFile.ReadLog. position: None for the task's last start."""

    alloc_id: str
    task: str
    position: LogPosition | None = None


class LogPiece(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Part of a log. is_cut: rotation has deleted what came before it."""

    end: LogPosition
    data: bytes = b""
    has_more: bool = False
    is_cut: bool = False

    def __repr__(self) -> str:
        """Omit the task's output."""
        return f"LogPiece({self.end!r})"


class NodeBlobs(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Blobs that the node `node_id` has or needs. peers: by digest, the nodes to fetch them from.

    job_id: for new inputs, the job that they were sent to.
    """

    node_id: str
    namespace: str
    blobs: list[Blob] = []
    peers: dict[str, list[str]] = {}
    job_id: str = ""


class AllocBlobs(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A client's request for one of its allocations. run_id: the run that a warm worker is executing."""

    node_id: str
    secret_id: str
    alloc_id: str
    blobs: list[Blob] = []
    is_stdout: bool = False
    run_id: str = ""


class WorkerReport(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Worker.Report. The updates are applied in order, and repeating them changes nothing."""

    node_id: str
    secret_id: str
    updates: list[WorkerUpdate]

    def __repr__(self) -> str:
        """Omit the node's secret and the results."""
        return f"WorkerReport({self.node_id!r})"


class WorkerPoll(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Worker.Poll. after_index: the index of the session's previous reply, or 0. wants_fault: it has not been told of one."""

    node_id: str
    secret_id: str
    alloc_id: str
    session: str = ""
    after_index: int = 0
    wants_fault: bool = False

    def __repr__(self) -> str:
        """Omit the node's secret."""
        return f"WorkerPoll({self.alloc_id!r})"


class Assignment(Call, frozen=True, kw_only=True, omit_defaults=True):
    """One execution of a run. It is sent again if the run is canceled."""

    run_id: str
    execution: int
    meta: dict[str, str] = {}
    payload: bytes = b""
    inputs: tuple[RunFile, ...] = ()
    time_limit_ns: int = 0
    is_canceled: bool = False

    def __repr__(self) -> str:
        """Omit the caller's data."""
        return f"Assignment({self.run_id!r})"


class Assignments(Call, frozen=True, kw_only=True, omit_defaults=True):
    """The runs that changed after a poll's index. fault: why the servers are replacing the worker.

    If the session has ended, `is_busy` says whether the worker has any runs, and `session` is the one that they belong to.
    """

    index: int
    runs: list[Assignment] = []
    has_ended: bool = False
    is_busy: bool = False
    session: str = ""
    fault: str = ""


class WorkerOutputRead(Call, frozen=True, kw_only=True, omit_defaults=True):
    """ClientWorker.ReadOutput. wait_s: how long to wait for output after the offset."""

    alloc_id: str
    run_id: str
    execution: int
    offset: int = 0
    wait_s: float = 0
