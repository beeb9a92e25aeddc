"""Deduplicate the equal parts of restored rows, as they were before the snapshot.

Decoding creates a separate object for every part of every row, although allocations of one job have identical resources and
names repeat. Without sharing, a restored state uses three times as much memory. Sharing is safe because state values are
immutable.
"""

from __future__ import annotations

from typing import Any, TypeVar

import msgspec

from nomadpy.models.allocations.allocation import Allocation, AllocationMetric, NodeScoreMeta
from nomadpy.models.jobs.job import Job
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.state.engine import interning

T = TypeVar("T")

_encode = msgspec.msgpack.Encoder().encode
_replace = msgspec.structs.replace


class Sharing:
    """The parts seen so far. It is discarded after decoding."""

    def __init__(self) -> None:
        self._scalars: dict[Any, Any] = {}
        self._parts: dict[tuple[type, bytes], Any] = {}

    def allocation(self, alloc: Allocation, job: Job | None) -> Allocation:
        """Return the allocation with shared parts and its job, which the snapshot stores apart."""
        one, part = self._scalar, self._part
        return _replace(
            alloc,
            job=job,
            namespace=one(alloc.namespace),
            eval_id=one(alloc.eval_id),
            node_id=one(alloc.node_id),
            node_name=one(alloc.node_name),
            job_id=one(alloc.job_id),
            task_group=one(alloc.task_group),
            resources=part(alloc.resources),
            task_resources=part(alloc.task_resources),
            allocated_resources=part(alloc.allocated_resources),
            shared_resources=part(alloc.shared_resources),
            metrics=self._metrics(alloc.metrics),
            desired_status=one(alloc.desired_status),
            desired_description=one(alloc.desired_description),
            desired_transition=part(alloc.desired_transition),
            client_status=one(alloc.client_status),
            client_description=one(alloc.client_description),
            task_states=interning.task_states(alloc.task_states),
            deployment_id=one(alloc.deployment_id),
            create_index=one(alloc.create_index),
            modify_index=one(alloc.modify_index),
            alloc_modify_index=one(alloc.alloc_modify_index),
            create_time=one(alloc.create_time),
            modify_time=one(alloc.modify_time),
        )

    def evaluation(self, evaluation: Evaluation) -> Evaluation:
        """Return the evaluation with shared texts."""
        one = self._scalar
        return _replace(
            evaluation,
            namespace=one(evaluation.namespace),
            type=one(evaluation.type),
            triggered_by=one(evaluation.triggered_by),
            job_id=one(evaluation.job_id),
            status=one(evaluation.status),
            status_description=one(evaluation.status_description),
        )

    def _metrics(self, metrics: AllocationMetric | None) -> AllocationMetric | None:
        if metrics is None:
            return None
        scores = metrics.score_meta_data
        return _replace(
            metrics,
            node_pool=self._scalar(metrics.node_pool),
            nodes_available=self._part(metrics.nodes_available),
            class_filtered=self._part(metrics.class_filtered),
            constraint_filtered=self._part(metrics.constraint_filtered),
            score_meta_data=None if scores is None else [self._score(one) for one in scores],
        )

    def _score(self, score: NodeScoreMeta) -> NodeScoreMeta:
        key = (NodeScoreMeta, _encode(score))
        found: NodeScoreMeta | None = self._parts.get(key)
        if found is None:
            found = self._parts[key] = _replace(
                score, node_id=self._scalar(score.node_id), scores=self._part(score.scores)
            )
        return found

    def _scalar(self, value: T) -> T:
        found: T = self._scalars.setdefault(value, value)
        return found

    def _part(self, part: T) -> T:
        if part is None:
            return part
        found: T = self._parts.setdefault((type(part), _encode(part)), part)
        return found
