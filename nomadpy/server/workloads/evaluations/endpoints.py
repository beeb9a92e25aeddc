"""Eval.*: list and read evaluations."""

import msgspec

from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.models.replies import EvalCountResponse
from nomadpy.models.scheduling.evaluation import Evaluation, EvaluationStub
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import evals
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.reads.listing import Listing
from nomadpy.server.kernel.reads.narrowing import evals_by_age, requirements_of
from nomadpy.server.kernel.reads.query import Found, check_uuid, check_uuid_prefix, truth
from nomadpy.server.kernel.reads.response_cache import encode, itself
from nomadpy.server.kernel.reads.stubs import plain_stubs
from nomadpy.server.kernel.reads.visibility import Visible, visible_to
from nomadpy.state.engine.ordered import Span
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.watch import Key
from nomadpy.state.schema import ALLOCS


class Evals:
    """Handlers for evaluations."""

    def __init__(self, services: Services) -> None:
        self._queries = services.queries
        register = services.router.register
        register(evals.LIST, self.list)
        register(evals.COUNT, self.count)
        register(evals.GET, self.get)
        register(evals.ALLOCATIONS, self.allocations)

    async def list(self, context: CallContext, request: calls.Read) -> Answer:
        """List evaluations, oldest first, or by ID if there is a prefix."""
        self._check(request)
        visible = visible_to(context, request.options)

        prefix, encoded = request.options.prefix, self._queries.rows.row

        def read(snapshot: Snapshot) -> Listing[Evaluation]:
            return Listing(
                _selected(snapshot, visible, request),
                request.options,
                token=lambda e: e.id if prefix else (e.create_index, e.id),
                row=lambda e: encoded("eval", e.id, (e,), itself),
            )

        return await self._queries.page(context, evals.LIST, request, ("evals",), read)

    async def count(self, context: CallContext, request: calls.Read) -> Answer:
        """Count the matching evaluations."""
        self._check(request)
        visible = visible_to(context, request.options)

        def read(snapshot: Snapshot) -> Listing[Evaluation]:
            return Listing(
                _selected(snapshot, visible, request),
                request.options,
                token=lambda e: (e.create_index, e.id),
                row=lambda _: None,
            )

        def count(listing: Listing[Evaluation], index: int) -> bytes:
            return encode(
                EvalCountResponse(count=len(listing.rows), index=index, known_leader=True)
            )

        return await self._queries.page(
            context, evals.COUNT, request, ("evals",), read, body_of=count
        )

    async def get(self, _: CallContext, request: calls.Read) -> Answer:
        """Read an evaluation. With related=true, include the rest of its chain."""
        check_uuid(request.id, "eval")
        related = truth(request.flags, "related")

        def read(snapshot: Snapshot) -> Found:
            evaluation = snapshot.eval(request.id)
            if evaluation is None:
                return Found(index=snapshot.table_index("evals"), missing="eval not found")
            if related:
                stubs = [eval_stub(e) for e in chain(snapshot, evaluation)]
                result = msgspec.structs.replace(evaluation, related_evals=stubs or None)
                return Found(index=evaluation.modify_index, value=result)
            return Found(index=evaluation.modify_index, value=evaluation)

        # A chain can grow without changing this row.
        watched: Key = ("table", "evals") if related else ("table", "evals", request.id)
        return await self._queries.answer(request.options, [watched], read)

    async def allocations(self, context: CallContext, request: calls.Read) -> Answer:
        """List the allocations that the evaluation placed."""
        check_uuid(request.id, "eval")
        under, stub = (ALLOCS, "eval", request.id), plain_stubs(self._queries.rows)
        return await self._queries.members(context, evals.ALLOCATIONS, request, under, stub)

    def _check(self, request: calls.Read) -> None:
        if request.options.prefix:
            check_uuid_prefix(request.options.prefix, "eval")
        narrowed = request.flags.get("job") or request.flags.get("status")
        if request.options.filter and narrowed:
            raise InvalidRequestError(
                "Filter expression cannot be used with other filter parameters"
            )


def _selected(snapshot: Snapshot, visible: Visible, request: calls.Read) -> Span[Evaluation]:
    prefix = request.options.prefix
    job = request.flags.get("job")
    status = request.flags.get("status")
    if prefix:
        candidates = snapshot.evals_by_prefix(prefix)
    else:
        job_id = job or requirements_of(request.options).get(("JobID",))
        candidates = evals_by_age(snapshot, visible.namespace, job_id)
    chosen = visible.filter(candidates)
    if not job and not status:
        return chosen
    return chosen.where(
        lambda e: (not job or e.job_id == job) and (not status or e.status == status)
    )


def chain(snapshot: Snapshot, evaluation: Evaluation) -> list[Evaluation]:
    """Return the evaluations that are linked before and after this one."""
    related: dict[str, Evaluation] = {}
    todo = [evaluation.previous_eval, evaluation.next_eval, evaluation.blocked_eval]
    while todo:
        identity = todo.pop()
        other = snapshot.eval(identity) if identity else None
        if other is None or other.id == evaluation.id or other.id in related:
            continue
        related[other.id] = other
        todo += [other.previous_eval, other.next_eval, other.blocked_eval]
    return sorted(related.values(), key=lambda e: (e.create_index, e.id))


def eval_stub(evaluation: Evaluation) -> EvaluationStub:
    """Return the stub that lists of related evaluations use."""
    names = [f.name for f in msgspec.structs.fields(EvaluationStub)]
    return EvaluationStub(**{name: getattr(evaluation, name) for name in names})
