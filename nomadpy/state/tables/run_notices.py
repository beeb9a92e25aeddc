"""The queue of results to send to channels. The entry that records a result also queues its notice."""

from collections.abc import Iterable

from msgspec.structs import replace

from nomadpy.models.jobs.run import QUEUE_FORMAT, Run, RunNotice
from nomadpy.state.engine.ordered import Span
from nomadpy.state.engine.table import ordered
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.schema import RUN_NOTICES


def enqueue(tx: Transaction, run: Run, channel: str, size: int = 0) -> None:
    """Queue a notice, even if the channel does not exist yet. The result does not expire before it is sent. size: the result's."""
    notice = RunNotice(run_id=run.id, namespace=run.namespace, channel=channel, number=tx.index)
    if tx.log_format() >= QUEUE_FORMAT:
        notice = replace(notice, job_id=run.job_id, size=size)
    tx.put(RUN_NOTICES, run.id, notice)


def pending(reads: Reads, channel: tuple[str, str]) -> Span[RunNotice]:
    """Return a channel's notices in the order of delivery. channel: its namespace and name."""
    notices = ordered(reads.rows(RUN_NOTICES), RUN_NOTICES, "turn")
    return notices.between(channel, (*channel, float("inf")))


def record_attempts(tx: Transaction, delivered: Iterable[str], failed: str) -> None:
    """Delete the delivered notices, and move the failed one to the end, so that it does not block the rest."""
    for run_id in delivered:
        tx.delete(RUN_NOTICES, run_id)
    if notice := tx.rows(RUN_NOTICES).get(failed):
        tx.put(RUN_NOTICES, failed, replace(notice, number=tx.index))
