"""Worker.*: how a node gets the runs of its warm workers, and returns their results."""

from nomadpy.models.calls.base import IndexReply
from nomadpy.models.calls.runs import (
    Assignments,
    LogPiece,
    WorkerOutputRead,
    WorkerPoll,
    WorkerReport,
)
from nomadpy.rpc.method import AGENTS, SERVERS, Method

POLL_S = 5.0
"""The longest that a poll blocks, which bounds how long a deposed leader can keep a worker waiting."""

REPORT = Method(
    name="Worker.Report", request=WorkerReport, reply=IndexReply, where="leader", roles=AGENTS
)
POLL = Method(
    name="Worker.Poll", request=WorkerPoll, reply=Assignments, where="leader", roles=AGENTS
)
READ_OUTPUT = Method(
    name="ClientWorker.ReadOutput",
    request=WorkerOutputRead,
    reply=LogPiece,
    where="node",
    roles=SERVERS,
)
