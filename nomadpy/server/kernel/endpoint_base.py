"""Dependencies shared by all endpoints."""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import msgspec

from nomadpy.fsm.commands import Command
from nomadpy.fsm.conditions import Condition
from nomadpy.jobspec.findings.cluster import BlockCheck
from nomadpy.models.envelope import Answer, WriteOptions
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.pki.keyring import Keyring
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.extensions import JobPolicy
from nomadpy.server.kernel.forward import ConnectedNodes, Router
from nomadpy.server.kernel.leader.duties import Duties
from nomadpy.server.kernel.long_work import LongWork
from nomadpy.server.kernel.members import Members
from nomadpy.server.kernel.reads.query import Queries
from nomadpy.state.engine.ordered import Span
from nomadpy.state.engine.snapshot import Snapshot

_encode = msgspec.json.Encoder().encode


class Services(msgspec.Struct, frozen=True):
    """The server components that handlers use."""

    core: Core
    router: Router
    queries: Queries
    duties: Duties
    members: Members
    nodes: ConnectedNodes
    keyring: Keyring
    long_work: LongWork
    enforcement: JobPolicy
    job_checks: Sequence[BlockCheck] = ()


def evaluations_of(snapshot: Snapshot, proposed: Iterable[Evaluation], index: int) -> list[str]:
    """Return the IDs of the evaluations that the entry at `index` created. For a retried write,
    these are the original's.
    """
    ids = [e.id for e in proposed]
    if all(snapshot.eval(identity) is not None for identity in ids):
        return ids
    return [e.id for e in created_at(snapshot.evals_by_age(), index)]


def created_at[T](by_age: Span[T], index: int) -> Span[T]:
    """The rows that the entry at `index` created. by_age: a table in the order of creation."""
    return by_age.between((index, ""), (index + 1, ""))


def evaluation_of(snapshot: Snapshot, proposed: Evaluation | None, index: int) -> str:
    """Like `evaluations_of`, for a write that creates at most one evaluation. Returns "" for none."""
    ids = evaluations_of(snapshot, [] if proposed is None else [proposed], index)
    return ids[0] if ids else ""


async def commit(
    core: Core, command: Command, options: WriteOptions, subject: tuple[str, ...] = ()
) -> Answer:
    """Propose a command, and build a response that has only its index.

    subject: the table and key of the row to which the request's `cas` applies.
    """
    condition = None
    if options.cas is not None:
        if not subject:
            raise InvalidRequestError("this request does not support the cas parameter")
        condition = Condition(table=subject[0], key=subject[1:], index=options.cas)
    applied = await core.propose(command, request_id=options.request_id, condition=condition)
    return Answer(index=applied.index)


def written(value: Any, index: int = 0) -> Answer:
    """Build a write response with a JSON body and the index header."""
    return Answer(body=_encode(value), index=index)


async def appears[T](
    core: Core, table: str, look: Callable[[Snapshot], T | None], *, timeout_s: float
) -> T:
    """Wait for a row that a new cluster's first leader writes, and return what `look` finds. Raises TimeoutError."""
    changed = asyncio.Event()
    async with asyncio.timeout(timeout_s):
        while not (row := look(core.snapshot())):
            changed.clear()
            handle = core.store.watch([("table", table)], lambda _: changed.set())
            try:
                await changed.wait()
            finally:
                handle.cancel()
    return row


def done() -> Answer:
    """Build a write response with no body."""
    return Answer()
