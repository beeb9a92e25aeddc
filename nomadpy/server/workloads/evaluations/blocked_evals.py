"""Hold evaluations that are waiting for capacity, and unblock them when a change might help. Pure.

The inputs are blocked evaluations, and the computed node classes and quotas that gained
capacity. eval_broker.py decides the processing order.

As in Nomad, a job has at most one blocked evaluation. It is unblocked by a class that it found
eligible or has never seen, or by any class if its constraints escape computed classes. Capacity
that appears between an evaluation's snapshot and the time it blocks is not missed.
"""

from collections import deque
from collections.abc import Callable, Iterable

from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.precedence import avoids_nodes, has_yielded
from nomadpy.scheduler.offers.job_share import held_back
from nomadpy.scheduler.turns import Turn
from nomadpy.server.workloads.evaluations.waiting_lines import WaitingLines

MAX_CLASSES = 100_000
_FIRST_WOKEN = 4
"""How many jobs with runs of the same shape try freed capacity first. Each that uses or yields it wakes two more."""


class BlockedEvals:
    """The leader's set of blocked evaluations."""

    def __init__(self) -> None:
        self.enabled = False
        self._by_job: dict[tuple[str, str], Evaluation] = {}
        # computed class -> index at which one of its nodes last gained capacity
        self._gained: dict[str, int] = {}
        self._gained_any = 0
        # quota -> index at which it last gained capacity
        self._freed: dict[str, int] = {}
        self.lines = WaitingLines()
        # Whether an evaluation may have yielded to other work, and the index at which some last stopped waiting.
        self._has_yielded = False
        self._claim_ended = 0
        self._next_in_turn: dict[bytes, deque[Evaluation]] = {}
        """By shape, the blocked evaluations that have not tried the capacity that was freed last."""

    def set_enabled(self, enabled: bool) -> None:
        """Turning it off drops all evaluations."""
        self.enabled = enabled
        if not enabled:
            self._by_job.clear()
            self._gained.clear()
            self._freed.clear()
            self.lines.clear()
            self._next_in_turn.clear()
            self._claim_ended = 0
            self._gained_any = 0

    def block(self, evaluation: Evaluation) -> Evaluation | None:
        """Block an evaluation. Returns it immediately if capacity appeared after its snapshot."""
        if not self.enabled:
            return None
        if evaluation.id in self.lines.parked:
            self.untrack(evaluation.namespace, evaluation.job_id)
            return None
        if self._missed(evaluation):
            return evaluation
        self._has_yielded = self._has_yielded or has_yielded(evaluation)
        self._by_job[(evaluation.namespace, evaluation.job_id)] = evaluation
        return None

    def untrack(self, namespace: str, job_id: str) -> None:
        """Drop a job's blocked evaluation because the job was reevaluated or deleted."""
        self._by_job.pop((namespace, job_id), None)

    def ended(self, evaluation: Evaluation) -> None:
        """Drop a canceled or completed evaluation, keeping any other for the same job."""
        key = (evaluation.namespace, evaluation.job_id)
        held = self._by_job.get(key)
        if held is not None and held.id == evaluation.id:
            del self._by_job[key]

    def unblock(
        self, computed_class: str, index: int, turn: Callable[[Evaluation], Turn] | None = None
    ) -> list[Evaluation]:
        """Remove and return the evaluations that may benefit from a node of this class gaining
        capacity at `index`. With `turn`, most of those that need the same thing wait for `pass_turn`.
        """
        if not self.enabled:
            return []
        if len(self._gained) >= MAX_CLASSES:
            self._gained.clear()
            self._gained_any = index
        self._gained[computed_class] = index
        eligible = self._pop_matching(
            lambda evaluation: _is_class_eligible(evaluation, computed_class)
        )
        return self._first_in_turn(eligible, turn) if turn else eligible

    def pass_turn(self, evaluation: Evaluation) -> list[Evaluation]:
        """Return the next evaluations with this one's shape, unless it has found that the capacity is gone."""
        waiting = self._next_in_turn.get(self.lines.shapes.get(evaluation.id, b""))
        if not waiting or (evaluation.status == "blocked" and not has_yielded(evaluation)):
            return []
        woken: list[Evaluation] = []
        while waiting and len(woken) < 2:
            candidate = waiting.popleft()
            key = (candidate.namespace, candidate.job_id)
            if self._by_job.get(key) is candidate:
                woken.append(self._by_job.pop(key))
        return woken

    def unblock_passed_over(self) -> list[Evaluation]:
        """Return the evaluations whose turn has not come, for a periodic retry."""
        passed_over = {evaluation.id for rest in self._next_in_turn.values() for evaluation in rest}
        self._next_in_turn.clear()
        return self._pop_matching(lambda evaluation: evaluation.id in passed_over)

    def _first_in_turn(
        self, evaluations: list[Evaluation], turn: Callable[[Evaluation], Turn]
    ) -> list[Evaluation]:
        by_shape: dict[bytes, list[Evaluation]] = {}
        for evaluation in evaluations:
            by_shape.setdefault(self.lines.shapes.get(evaluation.id, b""), []).append(evaluation)
        for shape, similar in by_shape.items():
            if shape and len(similar) > _FIRST_WOKEN:
                rest = self._next_in_turn[shape] = deque(sorted(similar, key=turn)[_FIRST_WOKEN:])
                self._by_job.update(((other.namespace, other.job_id), other) for other in rest)
        return [e for e in evaluations if (e.namespace, e.job_id) not in self._by_job]

    def unblock_quota(
        self, quota: str, index: int, fits: Callable[[Evaluation], bool] = lambda _: True
    ) -> list[Evaluation]:
        """Remove and return the evaluations that may benefit from a quota gaining capacity at
        `index` (0 for no change).

        `fits` is called on each in priority order, skipping those scheduled after the quota
        last gained capacity. Evaluations that lost plan races are included.
        """
        if not self.enabled:
            return []
        if index:
            self._freed[quota] = index
        freed_index = self._freed.get(quota, 0)
        held = [
            evaluation
            for evaluation in self._by_job.values()
            if evaluation.quota_limit_reached == quota and evaluation.snapshot_index < freed_index
        ]
        held.sort(
            key=lambda evaluation: (-evaluation.priority, evaluation.create_index, evaluation.id)
        )
        unblocked = {evaluation.id for evaluation in held if fits(evaluation)}
        return self._pop_matching(
            lambda evaluation: (
                evaluation.id in unblocked
                or (index > 0 and evaluation.triggered_by == "max-plan-attempts")
            )
        )

    def quotas_got_room(self, quotas: Iterable[str], index: int) -> list[str]:
        """Record that these quotas may have gained capacity at `index`, and return those that block an evaluation."""
        self._freed.update(dict.fromkeys(quotas, index))
        return sorted(
            {evaluation.quota_limit_reached for evaluation in self._by_job.values()} - {""}
        )

    def unblock_all(self, index: int) -> list[Evaluation]:
        """Unblock every evaluation, because the scheduler configuration changed at `index`."""
        if not self.enabled:
            return []
        self._gained_any = index
        return self._pop_matching(lambda _: True)

    def unblock_failed(self) -> list[Evaluation]:
        """Return the evaluations that lost too many plan races, for a periodic retry."""
        return self._pop_matching(lambda evaluation: evaluation.triggered_by == "max-plan-attempts")

    def unblock_avoiding(self) -> list[Evaluation]:
        """Return the evaluations that passed over a node where their job failed, for a periodic retry."""
        return self._pop_matching(avoids_nodes)

    def unblock_held_back(self) -> list[Evaluation]:
        """Evaluations that left resources to frameworks, which may have declined them since."""
        return self._pop_matching(held_back)

    def unblock_yielded(self, index: int = 0) -> list[Evaluation]:
        """Return the evaluations that yielded to other work. index: when some of that stopped waiting, if it did."""
        self._claim_ended = max(self._claim_ended, index)
        if not self._has_yielded:
            return []
        self._has_yielded = False
        return self._pop_matching(has_yielded)

    def _pop_matching(self, chosen: Callable[[Evaluation], bool]) -> list[Evaluation]:
        unblocked = [evaluation for evaluation in self._by_job.values() if chosen(evaluation)]
        for evaluation in unblocked:
            del self._by_job[(evaluation.namespace, evaluation.job_id)]
        return unblocked

    def __len__(self) -> int:
        return len(self._by_job) + len(self.lines.parked)

    def evaluations(self) -> list[Evaluation]:
        """All blocked evaluations."""
        return [*self._by_job.values(), *self.lines.parked.values()]

    @property
    def escaped(self) -> int:
        """The number of evaluations that any node could unblock, regardless of class."""
        return sum(e.escaped_computed_class for e in self.evaluations())

    @property
    def limited(self) -> int:
        """The number of evaluations blocked on a quota."""
        return sum(bool(e.quota_limit_reached) for e in self.evaluations())

    def _missed(self, evaluation: Evaluation) -> bool:
        if self._gained_any > evaluation.snapshot_index:
            return True
        if self._claim_ended > evaluation.snapshot_index and has_yielded(evaluation):
            return True
        if self._freed.get(evaluation.quota_limit_reached, 0) > evaluation.snapshot_index:
            return True
        return any(
            index > evaluation.snapshot_index and _is_class_eligible(evaluation, name)
            for name, index in self._gained.items()
        )


def _is_class_eligible(evaluation: Evaluation, computed_class: str) -> bool:
    if evaluation.escaped_computed_class:
        return True
    if evaluation.quota_limit_reached and not evaluation.class_eligibility:
        # It is not blocked on node capacity.
        return False
    eligibility = evaluation.class_eligibility or {}
    return eligibility.get(computed_class, True)
