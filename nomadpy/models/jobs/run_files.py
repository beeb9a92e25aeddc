"""The files of a run, what a client reports about a finished allocation, and their limits."""

from collections.abc import Iterable

from nomadpy.models.base import Wire

RUN_FILES_FORMAT = 14
RESULT_PROBLEMS_FORMAT = 15
"""For `output_problems` and `memory_problem`."""

MAX_FILES = 1000
"""For a run's inputs, and for each allocation's outputs."""
MAX_BYTES = 5 << 30
"""The total size of a run's inputs, and of each allocation's outputs."""
MAX_NAME_BYTES = 255
MAX_STDOUT_BYTES = 16 << 20
MAX_BLOBS = 50_000
"""Distinct files per namespace."""
INLINE_BYTES = 1024
"""How much of a task's stdout, and of its stderr, is part of the result itself."""
STDOUT_ACCOUNT = "stdout:"
"""The prefix of the "bytes" and "blobs" of stdout in a namespace's sums."""
_MIN_OUTPUTS = 50
_CUT_STDOUT = (
    "it was cut",
    "its start was cut",
    "it has a gap",
    "it may have gaps",
    "it may be incomplete",
    "it is missing, because storing",
)


def is_stdout_cut(problem: str) -> bool:
    """Whether a `stdout_problem` means that output was lost, rather than altered or dropped by the job's own settings."""
    return problem.startswith(_CUT_STDOUT)


class RunFile(Wire, frozen=True, kw_only=True):
    """name: a relative path. digest: `sha256:HEX`. An empty file has no blob in the store."""

    name: str
    size: int
    digest: str


class TaskOutput(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """What a task printed since its last start.

    stdout: all of it, unless `stdout_file` has it because it is long or is not UTF-8. stdout_problem: how it differs from
    what the task wrote, or "" if it is exact. memory_problem: see RunTask. The servers set it from the task's events.
    """

    task: str
    stdout: str = ""
    stdout_file: RunFile | None = None
    stdout_problem: str = ""
    stderr_tail: str = ""
    memory_problem: str = ""


class AllocResult(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """What a batch allocation left behind. Its files are already stored. tasks: only those with something to report.

    output_problems: which entries of the output directory were left out, and why.
    """

    outputs: tuple[RunFile, ...] = ()
    tasks: tuple[TaskOutput, ...] = ()
    output_problems: tuple[str, ...] = ()

    @property
    def files(self) -> tuple[RunFile, ...]:
        """The outputs and the stdout files."""
        return (*self.outputs, *(task.stdout_file for task in self.tasks if task.stdout_file))


class ReportedResult(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """A row of the allocation results table. digests: the blobs that its client has stored, which precede the result."""

    digests: tuple[str, ...] = ()
    result: AllocResult = AllocResult()


class RunBlob(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """A row of the run blobs table. nodes: those with a verified copy, sorted. store_index: when it was last uploaded.

    owner: the job that stored it first, whose share it counts toward. is_stdout: whether that job stored it as stdout.
    Neither is set before log format 15.
    """

    namespace: str
    digest: str
    size: int
    nodes: tuple[str, ...]
    store_index: int
    owner: str = ""
    is_stdout: bool = False

    def usage(self) -> dict[str, int]:
        """Return what the blob adds to its namespace's sums."""
        accounts = ["", job_account(self.owner), *([STDOUT_ACCOUNT] if self.is_stdout else [])]
        amounts = {"bytes": self.size, "blobs": 1}
        return {account + unit: amounts[unit] for account in accounts for unit in amounts}


def job_account(owner: str) -> str:
    """Return the prefix of a job's "bytes" and "blobs" in its namespace's sums."""
    return f"job:{owner}:"


def max_outputs(instances: int) -> int:
    """Return how many output files each of a job's instances can have.

    Servers keep every name in memory, and empty or identical files count toward no quota. This keeps the result of a run
    with 1,000 instances to about the memory that a namespace's results can use.
    """
    return max(_MIN_OUTPUTS, min(MAX_FILES, MAX_BLOBS // max(instances, 1)))


def name_problem(name: str) -> str:
    """Return why a file cannot have this name, or "" if it can."""
    if any(_is_forbidden(character) for character in name):
        return "it must be UTF-8, without backslashes or control characters"
    if len(name.encode()) > MAX_NAME_BYTES:
        return f"it is longer than {MAX_NAME_BYTES} bytes"
    if any(part in ("", ".", "..") for part in name.split("/")):
        return 'it must be a relative path without empty, "." or ".." components'
    return ""


def clashes(name: str, others: Iterable[str]) -> bool:
    """Whether a file cannot exist next to the others, because a name repeats or is also a directory."""
    return any(
        name == other or name.startswith(f"{other}/") or other.startswith(f"{name}/")
        for other in others
    )


def _is_forbidden(character: str) -> bool:
    is_control = character < " " or "\x7f" <= character <= "\x9f"
    is_surrogate = "\ud800" <= character <= "\udfff"
    return is_control or is_surrogate or character == "\\"
