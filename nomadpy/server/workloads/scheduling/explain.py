"""Job.Explain, Job.ExplainChange and Eval.Explain: explain a job's placements and placement
failures.
"""

from collections.abc import Callable

import msgspec

from nomadpy.models.calls import JobWrite, Read
from nomadpy.models.envelope import Answer
from nomadpy.models.jobs.job import Job
from nomadpy.models.scheduling.explanation import JobExplanation
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import evals, jobs
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.scheduler.explain.obstacles import NODES_SHOWN, explain_job
from nomadpy.server.kernel.endpoint_base import Services, written
from nomadpy.server.kernel.reads.query import Found, check_uuid
from nomadpy.server.workloads.job_admission.admission import admit
from nomadpy.server.workloads.scheduling.trial_state import with_job
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.watch import Key

_MAX_NODES = 10_000


class Explain:
    """Read-only RPC handlers that work on a snapshot."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        self._long_work = services.long_work
        services.router.register(jobs.EXPLAIN, self.job)
        services.router.register(jobs.EXPLAIN_CHANGE, self.change)
        services.router.register(evals.EXPLAIN, self.evaluation)

    async def job(self, _: CallContext, request: Read) -> Answer:
        """Explain a registered job. The `nodes` flag limits the verdicts listed per group."""
        limit = _node_limit(request.flags.get("nodes", ""))

        def explained(snapshot: Snapshot) -> Found:
            job = snapshot.job(request.options.namespace, request.id)
            if job is None:
                return Found(index=snapshot.table_index("jobs"), missing="job not found")
            index = snapshot.table_index(*_NAMES)
            explanation = self._explain(job, snapshot, limit)
            return Found(index=index, value=_with_waiting(snapshot, explanation))

        return await self._respond(request, explained)

    async def evaluation(self, _: CallContext, request: Read) -> Answer:
        """Explain an evaluation's job in its current state, along with the evaluation's result."""
        check_uuid(request.id, "eval")
        limit = _node_limit(request.flags.get("nodes", ""))

        def explained(snapshot: Snapshot) -> Found:
            evaluation = snapshot.eval(request.id)
            if evaluation is None:
                return Found(index=snapshot.table_index("evals"), missing="eval not found")
            job = snapshot.job(evaluation.namespace, evaluation.job_id)
            if job is None:
                return Found(index=snapshot.table_index("jobs"), missing="job not found")
            index = snapshot.table_index(*_NAMES)
            explanation = self._explain(job, snapshot, limit)
            explanation = msgspec.structs.replace(
                explanation,
                eval_id=evaluation.id,
                eval_status=evaluation.status,
                eval_triggered_by=evaluation.triggered_by,
            )
            return Found(index=index, value=_with_waiting(snapshot, explanation))

        return await self._respond(request, explained)

    async def change(self, _: CallContext, request: JobWrite) -> Answer:
        """Explain a job without registering it."""
        snapshot = self._core.snapshot()
        return await self._long_work.do(lambda: self._changed(request, snapshot))

    def _changed(self, request: JobWrite, snapshot: Snapshot) -> Answer:
        core = self._core
        job = admit(
            request.job,
            core.settings,
            snapshot,
            namespace=request.options.namespace,
            rules=core.extensions.admission_rules,
        ).job
        trial = with_job(snapshot, job, now_ns=core.clock.now_ns())
        present = trial.job(job.namespace, job.id) or job
        return written(self._explain(present, trial, NODES_SHOWN, trial=True), snapshot.index)

    def _explain(
        self, job: Job, snapshot: Snapshot, limit: int, *, trial: bool = False
    ) -> JobExplanation:
        entropy, now_ns = self._core.entropy, self._core.clock.now_ns()
        return explain_job(job, snapshot, entropy, nodes_shown=limit, trial=trial, now_ns=now_ns)

    async def _respond(self, request: Read, explained: Callable[[Snapshot], Found]) -> Answer:
        """Block like a read, then explain the resulting state off the event loop."""

        def reached(snapshot: Snapshot) -> Found:
            return Found(index=snapshot.table_index(*_NAMES), value=snapshot)

        snapshot = (await self._queries.find(request.options, _TABLES, reached)).value
        result = await self._long_work.do(lambda: explained(snapshot))
        # The wait is over. Only encoding the response with the read headers remains.
        options = msgspec.structs.replace(request.options, min_index=0)
        return await self._queries.answer(options, _TABLES, lambda _: result)


_NAMES = ("jobs", "nodes", "allocs", "evals")
_TABLES: list[Key] = [("table", name) for name in _NAMES]


def _node_limit(text: str) -> int:
    if not text:
        return NODES_SHOWN
    if not (text.isdecimal() and len(text) < 10) or int(text) > _MAX_NODES:
        raise InvalidRequestError(f"nodes must be a number from 0 to {_MAX_NODES}")
    return int(text)


def _with_waiting(snapshot: Snapshot, explanation: JobExplanation) -> JobExplanation:
    """Add the blocked evaluation that will place the missing allocations, if any."""
    for evaluation in snapshot.evals_by_job(explanation.namespace, explanation.job_id):
        if evaluation.status == "blocked":
            return msgspec.structs.replace(explanation, waiting_eval=evaluation.id)
    return explanation
