"""Reads and writes for announced restarts: the periods in which a host is expected to be away."""

from nomadpy.models.cluster.restarts import AnnouncedRestart
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.state.engine.table import values
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.schema import RESTARTS

MAX_RESTARTS = 100


def current(state: Reads, now_ns: int) -> list[AnnouncedRestart]:
    """Return the periods that have not ended, including the absences that features expect."""
    periods = list(values(state.rows(RESTARTS)))
    for absences in state.schema.hooks.expected_absences:
        periods += absences(state)
    return [period for period in periods if period.end_time > now_ns]


def restarting_hosts(state: Reads, now_ns: int, *, agent_only: bool = False) -> frozenset[str]:
    """Return the names of the hosts whose grace period has not ended. agent_only: omit those whose tasks stop."""
    periods = current(state, now_ns)
    return frozenset(period.host for period in periods if period.keeps_tasks or not agent_only)


def is_restarting(state: Reads, name: str, now_ns: int) -> bool:
    """Whether the node or server with this name is within an announced restart."""
    return name in restarting_hosts(state, now_ns)


def announce(tx: Transaction, restart: AnnouncedRestart) -> None:
    """Store or replace a restart, and delete those that have ended. Raises InvalidRequestError if there are too many."""
    for other in list(values(tx.rows(RESTARTS))):
        if other.end_time <= tx.now_ns or other.id == restart.id:
            tx.delete(RESTARTS, other.id)
    if len(tx.rows(RESTARTS)) >= MAX_RESTARTS:
        raise InvalidRequestError(
            f"the limit is {MAX_RESTARTS} announced restarts; wait for one to end, or delete its silence"
        )
    tx.put(RESTARTS, restart.id, restart)
