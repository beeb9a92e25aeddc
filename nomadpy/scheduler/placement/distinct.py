"""Placement rules that depend on a job's other allocations: distinct_hosts, distinct_property, and the spread score.

They count live allocations, including those planned in this pass.
"""

from collections.abc import Iterable

from nomadpy.models.jobs.constraint import Spread
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.nodes.node import Node
from nomadpy.scheduler.operators import DISTINCT_HOSTS, DISTINCT_PROPERTY
from nomadpy.scheduler.placement.feasibility import resolve


class PropertyLimit:
    """Allows at most `limit` allocations per value of a node property, for the whole job or for one group."""

    def __init__(self, target: str, limit: int, group: str) -> None:
        self.target = target
        self.limit = limit
        self.group = group
        self.counts: dict[str, int] = {}

    def count(self, node: Node, group: str, change: int) -> None:
        """Add an allocation (change=1) or remove one (change=-1)."""
        if self.group and self.group != group:
            return
        value = resolve(self.target, node)
        if value is not None:
            self.counts[value] = self.counts.get(value, 0) + change

    def problem(self, node: Node) -> str:
        """Return why the node cannot take another allocation, or ""."""
        value = resolve(self.target, node)
        if value is None:
            return f"missing property {self.target}"
        used = self.counts.get(value, 0)
        if used < self.limit:
            return ""
        return f"distinct_property: {self.target}={value} used by {used} allocs"


class DistinctRules:
    """The distinct_* constraints that apply to one group."""

    def __init__(self, job: Job, group: TaskGroup) -> None:
        job_constraints = job.constraints or []
        group_constraints = [*(group.constraints or ())]
        for task in group.tasks or ():
            group_constraints.extend(task.constraints or ())
        self._group = group.name
        self._job_hosts = any(
            _wants_hosts(constraint.operand, constraint.r_target) for constraint in job_constraints
        )
        self._group_hosts = any(
            _wants_hosts(constraint.operand, constraint.r_target)
            for constraint in group_constraints
        )
        self.limits = [
            PropertyLimit(constraint.l_target, _limit(constraint.r_target), "")
            for constraint in job_constraints
            if constraint.operand == DISTINCT_PROPERTY
        ]
        self.limits += [
            PropertyLimit(constraint.l_target, _limit(constraint.r_target), group.name)
            for constraint in group_constraints
            if constraint.operand == DISTINCT_PROPERTY
        ]

    def __bool__(self) -> bool:
        return self._job_hosts or self._group_hosts or bool(self.limits)

    def count(self, node: Node, group: str, change: int) -> None:
        """Add one of the job's allocations (change=1) or remove one (change=-1)."""
        for limit in self.limits:
            limit.count(node, group, change)

    def problem(self, node: Node, job_allocs: dict[str, int]) -> str:
        """Return why the node cannot take another allocation, or "". job_allocs: its allocation count per group."""
        if self._job_hosts and any(job_allocs.values()):
            return DISTINCT_HOSTS
        if self._group_hosts and job_allocs.get(self._group):
            return DISTINCT_HOSTS
        for limit in self.limits:
            problem = limit.problem(node)
            if problem:
                return problem
        return ""


class SpreadScore:
    """Scores how much a placement improves a group's spread, from -1 to 1, weighted across all spread blocks."""

    def __init__(self, job: Job, group: TaskGroup) -> None:
        self._group = group.name
        spreads: list[Spread] = [*(group.spreads or ()), *(job.spreads or ())]
        self._rules = [_SpreadRule(spread, group.count) for spread in spreads]
        self._total_weight = sum(rule.weight for rule in self._rules)

    def __bool__(self) -> bool:
        return bool(self._rules) and self._total_weight > 0

    def count(self, node: Node, group: str, change: int) -> None:
        """Add one of the job's allocations (change=1) or remove one (change=-1)."""
        if group != self._group:
            return
        for rule in self._rules:
            value = resolve(rule.attribute, node)
            if value is not None:
                rule.counts[value] = rule.counts.get(value, 0) + change

    def values(self, node: Node) -> tuple[str | None, ...]:
        """The node's value of each spread attribute: nodes with equal values score alike."""
        return tuple(resolve(rule.attribute, node) for rule in self._rules)

    def score(self, values: Iterable[str | None]) -> float:
        """The boost of one more allocation on a node with these values."""
        return sum(
            rule.boost(value) * rule.weight / self._total_weight
            for rule, value in zip(self._rules, values, strict=True)
        )


class _SpreadRule:
    def __init__(self, spread: Spread, count: int) -> None:
        self.attribute = spread.attribute
        self.weight = 50 if spread.weight is None else spread.weight
        self.counts: dict[str, int] = {}
        targets = spread.spread_target or []
        self._desired = {target.value: target.percent / 100 * count for target in targets}
        rest = 100 - sum(target.percent for target in targets)
        # Values without a target share the remaining percentage.
        self._rest = rest / 100 * count if targets and rest > 0 else None

    def boost(self, value: str | None) -> float:
        if value is None:
            return -1.0
        if self._desired:
            desired = self._desired.get(value, self._desired.get("*", self._rest))
            if not desired:
                return -1.0
            return (desired - (self.counts.get(value, 0) + 1)) / desired
        return self._even_score(value)

    def _even_score(self, value: str) -> float:
        """Without targets, spread evenly across all values."""
        used = [number for number in self.counts.values() if number > 0]
        if not used:
            return 0.0
        low, high, current = min(used), max(used), self.counts.get(value, 0)
        if current != low:
            return (low - current) / low
        if low == high:
            return -1.0
        return (high - low) / low


def _wants_hosts(operand: str, value: str) -> bool:
    return operand == DISTINCT_HOSTS and value.lower() != "false"


def _limit(text: str) -> int:
    """Return how many allocations can share a value. The default is 1."""
    return int(text) if text.isdecimal() and int(text) > 0 else 1
