"""Deduplicate the equal parts of restored rows, as they were before the snapshot.

Decoding creates a separate object for every part of every row, although allocations of one job have identical resources and
names repeat. Without sharing, a restored state uses three times as much memory. Sharing is safe because state values are
immutable.
"""

from typing import Any

import msgspec

from nomadpy.models.allocations.allocation import Allocation, AllocationMetric, NodeScoreMeta
from nomadpy.models.jobs.job import Job
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.state.engine import interning

_encode = msgspec.msgpack.Encoder().encode
_replace = msgspec.structs.replace


class Sharing:
    """The parts seen so far. It is discarded after decoding."""

    def __init__(self) -> None:
        self._scalars: dict[Any, Any] = {}
        self._parts: dict[tuple[type, bytes], Any] = {}

    def allocation(self, alloc: Allocation, job: Job | None) -> Allocation:
        """Return the allocation with shared parts and its job, which the snapshot stores separately."""
        scalar, part = self._scalar, self._part
        return _replace(
            alloc,
            job=job,
            namespace=scalar(alloc.namespace),
            eval_id=scalar(alloc.eval_id),
            node_id=scalar(alloc.node_id),
            node_name=scalar(alloc.node_name),
            job_id=scalar(alloc.job_id),
            task_group=scalar(alloc.task_group),
            resources=part(alloc.resources),
            task_resources=part(alloc.task_resources),
            allocated_resources=part(alloc.allocated_resources),
            shared_resources=part(alloc.shared_resources),
            metrics=self._metrics(alloc.metrics),
            desired_status=scalar(alloc.desired_status),
            desired_description=scalar(alloc.desired_description),
            desired_transition=part(alloc.desired_transition),
            client_status=scalar(alloc.client_status),
            client_description=scalar(alloc.client_description),
            task_states=interning.task_states(alloc.task_states),
            deployment_id=scalar(alloc.deployment_id),
            create_index=scalar(alloc.create_index),
            modify_index=scalar(alloc.modify_index),
            alloc_modify_index=scalar(alloc.alloc_modify_index),
            create_time=scalar(alloc.create_time),
            modify_time=scalar(alloc.modify_time),
        )

    def evaluation(self, evaluation: Evaluation) -> Evaluation:
        """Return the evaluation with shared strings."""
        scalar = self._scalar
        return _replace(
            evaluation,
            namespace=scalar(evaluation.namespace),
            type=scalar(evaluation.type),
            triggered_by=scalar(evaluation.triggered_by),
            job_id=scalar(evaluation.job_id),
            status=scalar(evaluation.status),
            status_description=scalar(evaluation.status_description),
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
            score_meta_data=None if scores is None else [self._score(score) for score in scores],
        )

    def _score(self, score: NodeScoreMeta) -> NodeScoreMeta:
        key = (NodeScoreMeta, _encode(score))
        shared: NodeScoreMeta | None = self._parts.get(key)
        if shared is None:
            shared = self._parts[key] = _replace(
                score, node_id=self._scalar(score.node_id), scores=self._part(score.scores)
            )
        return shared

    def _scalar[T](self, value: T) -> T:
        shared: T = self._scalars.setdefault(value, value)
        return shared

    def _part[T](self, part: T) -> T:
        if part is None:
            return part
        shared: T = self._parts.setdefault((type(part), _encode(part)), part)
        return shared
