"""Queue evaluations for the workers, tracking ready, unacknowledged, delayed and failed ones.

Workers get one evaluation per job at a time, fairly across namespaces and by priority within
each (eval_order.py). Unacknowledged evaluations are requeued. See blocked_evals.py for
evaluations that wait for capacity, and eval_queue.py for log writes.

Pure: `now` (monotonic seconds) and tokens are arguments. The behavior matches Nomad's
evaluation broker.
"""

import heapq
from collections.abc import Callable

import msgspec

from nomadpy.models.gotime import to_ns
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.server.workloads.evaluations.eval_order import Cost, Entry, FairQueue

NACK_TIMEOUT_S = 60.0
DELIVERY_LIMIT = 3
NACK_FIRST_DELAY_S = 1.0
NACK_LATER_DELAY_S = 20.0
MAX_PENDING = 200_000


class _Unacked(msgspec.Struct):
    evaluation: Evaluation
    token: str
    deadline: float
    dequeued: float


class BrokerStats(msgspec.Struct, frozen=True, kw_only=True):
    """The number of evaluations in each state."""

    ready: int
    unacked: int
    pending: int
    delayed: int
    failed: int


class EvalBroker:
    """The leader's evaluation queues. Disabled and empty on followers."""

    def __init__(
        self,
        *,
        nack_timeout_s: float = NACK_TIMEOUT_S,
        delivery_limit: int = DELIVERY_LIMIT,
        max_pending: int = MAX_PENDING,
        cost: Cost | None = None,
    ) -> None:
        """`cost` weights each namespace's share of the workers. None dequeues by priority across
        namespaces.
        """
        self._nack_timeout_s = nack_timeout_s
        self._delivery_limit = delivery_limit
        self._max_pending = max_pending
        self.overflowed = False
        self.enabled = False
        self._known: dict[str, int] = {}  # evaluation id -> deliveries so far
        self._ready = FairQueue(cost)
        self._newest = 0  # the highest create index so far
        self._evals: dict[str, Evaluation] = {}
        self._owner: dict[tuple[str, str], str] = {}  # job -> the evaluation that holds it
        self._waiting: dict[tuple[str, str], list[Entry]] = {}
        self._unacked: dict[str, _Unacked] = {}
        self._delayed: list[tuple[float, str]] = []
        self._failed: dict[str, Evaluation] = {}
        self._requeue: dict[str, Evaluation] = {}
        self._due: dict[str, float] = {}  # evaluation ID -> when it became runnable
        self.on_ack: Callable[[Evaluation, float, float], None] = lambda *_: None
        """Called with a finished evaluation, the seconds it waited for a worker, and the seconds the worker took."""

    # -- enqueuing --

    def set_enabled(self, enabled: bool) -> None:
        """Enable or disable the broker. Disabling clears it, because the state store has every evaluation."""
        self.enabled = enabled
        if not enabled:
            self.overflowed = False
            for queue in (
                self._known,
                self._evals,
                self._owner,
                self._waiting,
                self._unacked,
                self._failed,
                self._requeue,
                self._due,
            ):
                queue.clear()
            self._delayed.clear()
            self._ready.clear()
            self._newest = 0

    def enqueue(self, evaluation: Evaluation, *, now: float, now_ns: int) -> None:
        """Add a pending evaluation. A duplicate is ignored, unless a worker holds it, in which case
        it runs again afterward.
        """
        if not self.enabled:
            return
        if evaluation.id in self._known:
            if evaluation.id in self._unacked:
                self._requeue[evaluation.id] = evaluation
            return
        if len(self._known) >= self._max_pending:
            # It stays pending in the state, and the leader requeues it; see take_overflow.
            self.overflowed = True
            return
        self._known[evaluation.id] = 0
        self._evals[evaluation.id] = evaluation
        wait_s = evaluation.wait / 1e9
        if (until := to_ns(evaluation.wait_until)) > 0:
            # An absolute time survives a leader change, but a duration does not.
            wait_s = (until - now_ns) / 1e9
        self._due[evaluation.id] = now + max(wait_s, 0)
        if wait_s > 0:
            heapq.heappush(self._delayed, (now + wait_s, evaluation.id))
        else:
            self._make_ready(evaluation)

    def take_overflow(self) -> bool:
        """Return True once when there is space again after an overflow. The caller must then
        requeue all pending evaluations.
        """
        if not self.overflowed or len(self._known) >= self._max_pending // 2:
            return False
        self.overflowed = False
        return True

    def knows(self, eval_id: str) -> bool:
        """Whether the broker has the evaluation, in any state."""
        return eval_id in self._known

    def take_redundant(self, namespace: str, job_id: str) -> list[Evaluation]:
        """Remove and return a job's waiting evaluations for changed nodes, except the newest, which covers all nodes."""
        waiting = self._waiting.get((namespace, job_id), [])
        node_evals = sorted(
            (
                evaluation
                for *_, key in waiting
                if (evaluation := self._evals[key]).triggered_by == "node-update"
            ),
            key=lambda candidate: (candidate.create_index, candidate.id),
        )
        redundant = node_evals[:-1]
        for evaluation in redundant:
            del self._evals[evaluation.id], self._known[evaluation.id], self._due[evaluation.id]
        waiting[:] = [entry for entry in waiting if entry[2] in self._evals]
        heapq.heapify(waiting)
        return redundant

    def forget(self, eval_id: str) -> None:
        """Drop a deleted evaluation, unless a worker holds it."""
        evaluation = self._evals.get(eval_id)
        if evaluation is None or eval_id in self._unacked:
            return
        job = (evaluation.namespace, evaluation.job_id)
        del self._evals[eval_id], self._due[eval_id]
        self._known.pop(eval_id, None)
        self._delayed = [entry for entry in self._delayed if entry[1] != eval_id]
        heapq.heapify(self._delayed)
        self._ready.discard(evaluation.type, evaluation.namespace, eval_id)
        queue = self._waiting.get(job, [])
        queue[:] = [entry for entry in queue if entry[2] != eval_id]
        heapq.heapify(queue)
        if not self._waiting.get(job):
            self._waiting.pop(job, None)
        self._release(evaluation)

    # -- dequeuing --

    def dequeue(self, types: list[str], token: str, *, now: float) -> Evaluation | None:
        """Hand out the next ready evaluation of these types; it must be acked with `token` in time."""
        eval_id = self._ready.pop(types)
        if eval_id is None:
            return None
        evaluation = self._evals[eval_id]
        self._known[evaluation.id] += 1
        self._unacked[evaluation.id] = _Unacked(evaluation, token, now + self._nack_timeout_s, now)
        return evaluation

    def is_outstanding(self, eval_id: str, token: str) -> bool:
        """True while the worker with this token may still act on the evaluation."""
        held = self._unacked.get(eval_id)
        return held is not None and held.token == token

    def extend(self, eval_id: str, token: str, *, now: float) -> bool:
        """Extend a worker's deadline. Return False if it no longer holds the evaluation."""
        if not self.is_outstanding(eval_id, token):
            return False
        self._unacked[eval_id].deadline = now + self._nack_timeout_s
        return True

    def ack(self, eval_id: str, token: str, *, now: float, now_ns: int) -> bool:
        """Complete an evaluation, and make the job's next one ready. Return False for a stale token."""
        if not self.is_outstanding(eval_id, token):
            return False
        held = self._unacked.pop(eval_id)
        evaluation = held.evaluation
        self.on_ack(evaluation, held.dequeued - self._due.pop(eval_id), now - held.dequeued)
        self._known.pop(eval_id, None)
        self._evals.pop(eval_id, None)
        self._release(evaluation)
        requeued = self._requeue.pop(eval_id, None)
        if requeued is not None:
            self.enqueue(requeued, now=now, now_ns=now_ns)
        return True

    def nack(self, eval_id: str, token: str, *, now: float) -> bool:
        """Report a failure. The evaluation is redelivered after a delay, or fails at the delivery
        limit.
        """
        if not self.is_outstanding(eval_id, token):
            return False
        self._redeliver(self._unacked.pop(eval_id).evaluation, now=now)
        return True

    def put_back(self, eval_id: str, token: str) -> None:
        """Requeue an unprocessed evaluation immediately, without counting the delivery."""
        if self.is_outstanding(eval_id, token):
            self._known[eval_id] -= 1
            self._requeue.pop(eval_id, None)
            self._make_ready(self._unacked.pop(eval_id).evaluation)

    # -- timers --

    def tick(self, *, now: float) -> None:
        """Make due evaluations ready, and reclaim those held by unresponsive workers."""
        while self._delayed and self._delayed[0][0] <= now:
            _, eval_id = heapq.heappop(self._delayed)
            evaluation = self._evals.get(eval_id)
            if evaluation is not None:
                self._make_ready(evaluation)
        for eval_id in [k for k, held in self._unacked.items() if held.deadline <= now]:
            self._redeliver(self._unacked.pop(eval_id).evaluation, now=now)

    def next_deadline(self) -> float | None:
        """When `tick` next has something to do."""
        times = [held.deadline for held in self._unacked.values()]
        if self._delayed:
            times.append(self._delayed[0][0])
        return min(times, default=None)

    def take_failed(self) -> list[Evaluation]:
        """Remove and return the evaluations over the delivery limit. The leader fails them and creates follow-ups."""
        failed = list(self._failed.values())
        self._failed.clear()
        return failed

    def has_ready(self, types: list[str]) -> bool:
        """True when `dequeue` would return something."""
        return self._ready.has(types)

    def ready_count(self) -> int:
        """How many evaluations wait for a worker."""
        return len(self._ready)

    def busy(self) -> bool:
        """True while an evaluation is ready or with a worker."""
        return bool(self._unacked) or len(self._ready) > 0

    def stats(self) -> BrokerStats:
        """Counts for metrics."""
        return BrokerStats(
            ready=len(self._ready),
            unacked=len(self._unacked),
            pending=sum(map(len, self._waiting.values())),
            delayed=len(self._delayed),
            failed=len(self._failed),
        )

    def counts_of(self, kind: str) -> tuple[int, int]:
        """Return how many evaluations of one scheduler type are ready, and how many are with a worker."""
        unacked = sum(held.evaluation.type == kind for held in self._unacked.values())
        return self._ready.count(kind), unacked

    def delayed(self) -> list[Evaluation]:
        """Return the evaluations that are not due yet."""
        return [self._evals[eval_id] for _, eval_id in self._delayed if eval_id in self._evals]

    # -- helpers --

    def _make_ready(self, evaluation: Evaluation, *, behind: bool = False) -> None:
        """`behind` puts an evaluation that waited for its own job at the back, so one busy job
        cannot starve the others.
        """
        job = (evaluation.namespace, evaluation.job_id)
        self._newest = max(self._newest, evaluation.create_index)
        age = self._newest + 1 if behind else evaluation.create_index
        entry = (-evaluation.priority, age, evaluation.id)
        owner = self._owner.get(job)
        # Two evaluations of one job at a time would plan the same placements twice.
        if evaluation.job_id and owner is not None and owner != evaluation.id:
            heapq.heappush(self._waiting.setdefault(job, []), entry)
            return
        if evaluation.job_id:
            self._owner[job] = evaluation.id
        self._ready.push(evaluation.type, evaluation.namespace, entry)

    def _release(self, evaluation: Evaluation) -> None:
        job = (evaluation.namespace, evaluation.job_id)
        if self._owner.get(job) == evaluation.id:
            del self._owner[job]
        queue = self._waiting.get(job)
        if queue:
            _, _, eval_id = heapq.heappop(queue)
            if not queue:
                del self._waiting[job]
            self._make_ready(self._evals[eval_id], behind=True)

    def _redeliver(self, evaluation: Evaluation, *, now: float) -> None:
        deliveries = self._known.get(evaluation.id, 0)
        self._requeue.pop(evaluation.id, None)
        if deliveries >= self._delivery_limit:
            self._known.pop(evaluation.id, None)
            self._evals.pop(evaluation.id, None)
            del self._due[evaluation.id]
            self._failed[evaluation.id] = evaluation
            self._release(evaluation)
            return
        delay = NACK_FIRST_DELAY_S if deliveries <= 1 else NACK_LATER_DELAY_S
        # It still blocks the job's other evaluations.
        heapq.heappush(self._delayed, (now + delay, evaluation.id))
