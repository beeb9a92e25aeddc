"""Requests and stream messages of `job logs`."""

from typing import NamedTuple

import msgspec

from nomadpy.models.calls.base import Call
from nomadpy.models.envelope import QueryOptions

KEEPALIVE_S = 5.0
"""The maximum interval between a client's batches."""


class LogPosition(NamedTuple):
    """A position in an output stream: a rotated file's number and a byte offset."""

    file: int
    offset: int


class JobLogsRead(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Reads a job's logs. `since` and `until` are times or durations, as the user wrote them.

    `alloc` is an ID prefix, and `node` is a name or an ID prefix.
    """

    job_id: str
    options: QueryOptions = QueryOptions()
    task: str = ""
    alloc: str = ""
    node: str = ""
    grep: str = ""
    since: str = ""
    until: str = ""
    follow: bool = False
    tail: int = 0


class NodeLogsRead(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Reads the logs that one node holds for a job and its children. An `until_ns` of 0 is no limit.

    min_create_index: excludes older allocations, which belong to a deleted namespace of the same name.
    resume: the positions that earlier batches reported, after a broken connection.
    """

    node_id: str
    namespace: str
    job_id: str
    min_create_index: int = 0
    task: str = ""
    alloc_prefix: str = ""
    grep: str = ""
    since_ns: int = 0
    until_ns: int = 0
    follow: bool = False
    tail: int = 0
    """If positive, a stream's existing output may start as late as this many lines before its end."""
    resume: dict[str, LogPosition] = {}


class LogBatch(msgspec.Struct, kw_only=True, omit_defaults=True):
    """One message from a node, as MessagePack. It is split into chunks that start with MORE or LAST.

    - times, records: in time order. Each record holds the API's JSON lines for one timestamp, so servers only merge.
    - through_ns: later batches have no earlier lines.
    - caught_up: everything written before the request has been sent.
    - positions: how far each stream with records in this batch has been sent.
    - allocations, tasks: what the node has newly found of the job, whatever the filters.
    """

    times: list[int] = []
    records: list[bytes] = []
    through_ns: int = 0
    caught_up: bool = False
    positions: dict[str, LogPosition] = {}
    warnings: list[str] = []
    allocations: int = 0
    tasks: list[str] = []


MORE = b"+"
LAST = b"."
