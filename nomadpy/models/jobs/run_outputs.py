"""Select what a run has produced: pieces of its stdout, and outputs that become the inputs of another run."""

from collections import Counter
from collections.abc import Iterator, Sequence
from urllib.parse import quote

from nomadpy.models.base import Wire
from nomadpy.models.jobs.run import Run
from nomadpy.models.jobs.run_files import MAX_BYTES, MAX_FILES, RunFile, name_problem

FOLLOW_PAUSE_S = 0.1
"""How long a follower waits after it has caught up, so that it does not send a request for every line."""


class RunLog(Wire, frozen=True, kw_only=True):
    """A piece of a run's stdout. Send Cursor to get the next, until one is Finished.

    HasMore means that the next piece is ready. Problem says how the output differs from what the task wrote.
    Restarted means that a warm run is executed again, so the output so far is not part of its result.
    """

    run_id: str
    data: bytes = b""
    cursor: str = ""
    has_more: bool = False
    finished: bool = False
    problem: str = ""
    restarted: bool = False


class RunOutput(Wire, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """Outputs of a finished run that become inputs.

    Output is the path of a file or directory, or empty for all of them. If the run has several groups or instances, paths
    start with the group and the index. Name replaces that path in the input directory.
    """

    run: str
    output: str = ""
    name: str = ""


def parse_output(text: str) -> RunOutput:
    """Parse `[NAME=]RUN[:OUTPUT]`."""
    head, _, output = text.partition(":")
    name, _, run = head.rpartition("=")
    return RunOutput(run=run, output=output, name=name)


def subdirectories(run: Run) -> Iterator[str]:
    """Yield each instance's directory: its group and its index, if there are several. Sysbatch instances can share an index."""
    share_indexes = len({(row.group, row.index) for row in run.instances}) < len(run.instances)
    per_group = Counter(instance.group for instance in run.instances)
    for instance in run.instances:
        parts = [_escaped(instance.group)] if len(run.counts) > 1 else []
        if share_indexes:
            parts.append(_escaped(instance.alloc_id))
        elif max(run.counts.get(instance.group, 0), per_group[instance.group]) > 1:
            parts.append(str(instance.index))
        yield "/".join(parts)


def inputs_problem(inputs: Sequence[RunFile]) -> str:
    """Return why one run cannot have all of these inputs, or "" if it can."""
    if len(inputs) > MAX_FILES or sum(file.size for file in inputs) > MAX_BYTES:
        return f"a run's inputs are limited to {MAX_FILES} files and {MAX_BYTES >> 30} GiB"
    counts = Counter(file.name for file in inputs)
    for name, count in counts.items():
        if problem := name_problem(name):
            return f"invalid file name {name[:100]!r}: {problem}"
        parents = (name[:end] for end, character in enumerate(name) if character == "/")
        if count > 1 or any(parent in counts for parent in parents):
            return f"file name {name!r} conflicts with another input; rename one"
    return ""


def _escaped(name: str) -> str:
    return quote(name, safe="") if name.strip(".") else name.replace(".", "%2E")
