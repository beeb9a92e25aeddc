"""Placement rules that depend on where other jobs run: `with_job` and `without_job`."""

from collections.abc import Iterable
from typing import NamedTuple

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.constraint import Affinity
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.nodes.node import Node
from nomadpy.models.scheduling.neighbors import (
    OPERATORS,
    WITH_JOB,
    WITHOUT_JOB,
    name_in_rules,
    named_jobs,
    neighbor_constraints,
    shared_attribute,
)
from nomadpy.scheduler.placement.feasibility import DEFAULT_WEIGHT, resolve
from nomadpy.scheduler.snapshot import Snapshot


class _Rule(NamedTuple):
    attribute: str
    values: frozenset[str]
    """The attribute's values on the nodes where the other jobs run."""
    is_required: bool
    """Whether a node must have one of the values, as opposed to none of them."""
    problem: str


class NeighborRules:
    """A group's constraints on other jobs, and the `without_job` constraints of other jobs that name its job."""

    def __init__(self, snapshot: Snapshot, job: Job, group: TaskGroup) -> None:
        self._rules: list[_Rule] = []
        for rule in neighbor_constraints(job, group):
            attribute = shared_attribute(rule)
            values = _values(snapshot, attribute, _allocs(snapshot, job, named_jobs(rule)))
            problem = f"{rule.operand}: {rule.r_target}"
            self._rules.append(_Rule(attribute, values, rule.operand == WITH_JOB, problem))
        name = name_in_rules(job)
        for other in snapshot.jobs_constraining(job.namespace, name):
            self._rules += _exclusions(snapshot, other, name)

    def __bool__(self) -> bool:
        return bool(self._rules)

    def problem(self, node: Node) -> str:
        """Return why the node cannot take an allocation, or ""."""
        for rule in self._rules:
            if (resolve(rule.attribute, node) in rule.values) != rule.is_required:
                return rule.problem
        return ""


def on_nodes(snapshot: Snapshot, job: Job, affinity: Affinity) -> Affinity:
    """Turn an affinity for other jobs into one for the nodes where they run now. Return any other unchanged."""
    if affinity.operand not in OPERATORS:
        return affinity
    attribute = shared_attribute(affinity)
    values = _values(snapshot, attribute, _allocs(snapshot, job, named_jobs(affinity)))
    weight = DEFAULT_WEIGHT if affinity.weight is None else affinity.weight
    return Affinity(
        l_target=attribute,
        operand="set_contains_any",
        r_target=",".join(sorted(values)),
        weight=weight if affinity.operand == WITH_JOB else -weight,
    )


def _exclusions(snapshot: Snapshot, other: Job, name: str) -> Iterable[_Rule]:
    """Yield the rules that keep the job `name` away from another job, so that the order of submission does not matter."""
    for group in other.task_groups or ():
        for rule in neighbor_constraints(other, group):
            if rule.operand == WITHOUT_JOB and name in named_jobs(rule):
                attribute = shared_attribute(rule)
                allocs = snapshot.live_allocs_named(other.namespace, other.id)
                in_group = [alloc for alloc in allocs if alloc.task_group == group.name]
                values = _values(snapshot, attribute, in_group)
                yield _Rule(attribute, values, False, f"{WITHOUT_JOB}: {other.id}")


def _allocs(snapshot: Snapshot, job: Job, names: list[str]) -> list[Allocation]:
    return [alloc for name in names for alloc in snapshot.live_allocs_named(job.namespace, name)]


def _values(snapshot: Snapshot, attribute: str, allocs: list[Allocation]) -> frozenset[str]:
    nodes = map(snapshot.node, {alloc.node_id for alloc in allocs})
    return frozenset(value for node in nodes if node and (value := resolve(attribute, node)))
