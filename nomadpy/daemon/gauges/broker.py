"""Report the evaluation broker's queues and latencies, and the allocations that wait to be rescheduled."""

import collections

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.gotime import to_ns
from nomadpy.models.jobs.job import find_group
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.runtime.metrics import Registry
from nomadpy.scheduler.reconcile.reschedule import fail_time, policy_of
from nomadpy.server.kernel.settings import SCHEDULER_TYPES
from nomadpy.server.workloads.evaluations.eval_broker import EvalBroker
from nomadpy.state.engine.snapshot import Snapshot

_RESCHEDULE = ("attempted", "limit", "wait_until")
RETAIN_S = 60.0
"""How long a reschedule is still reported after it ran: most delays are shorter than a scrape interval."""


class BrokerGauges:
    """The metrics of one server's broker, which is empty unless the server is the leader."""

    def __init__(self, registry: Registry, broker: EvalBroker) -> None:
        self._registry = registry
        self._broker = broker
        self._reschedules = registry.table(
            *(f"nomad.scheduler.allocs.reschedule.{name}" for name in _RESCHEDULE)
        )
        self._recently_run: collections.deque[tuple[float, Evaluation]] = collections.deque(
            maxlen=1000
        )
        broker.on_ack = self._observe

    def update(self, snapshot: Snapshot) -> None:
        """Set the gauges."""
        for kind in SCHEDULER_TYPES:
            ready, unacked = self._broker.counts_of(kind)
            self._registry.gauge(f"nomad.nomad.broker.{kind}_ready", ready)
            self._registry.gauge(f"nomad.nomad.broker.{kind}_unacked", unacked)
        delayed = {evaluation.id: evaluation for evaluation in self._broker.delayed()}
        since_s = self._registry.monotonic() - RETAIN_S
        delayed |= {
            evaluation.id: evaluation for ran_s, evaluation in self._recently_run if ran_s > since_s
        }
        waiting = set()
        for namespace, job_id in sorted(
            {(evaluation.namespace, evaluation.job_id) for evaluation in delayed.values()}
        ):
            for alloc in snapshot.allocs_by_job(namespace, job_id):
                follow_up = delayed.get(alloc.followup_eval_id)
                if follow_up is None or alloc.client_status != "failed":
                    continue
                labels = {
                    "alloc_id": alloc.id,
                    "followup_eval_id": follow_up.id,
                    "job": job_id,
                    "namespace": namespace,
                    "task_group": alloc.task_group,
                }
                due_s = to_ns(follow_up.wait_until) // 1_000_000_000
                self._reschedules.put(alloc.id, labels, [*_attempts(alloc), due_s])
                waiting.add(alloc.id)
        self._reschedules.keep(waiting)

    def _observe(self, evaluation: Evaluation, wait_s: float, process_s: float) -> None:
        if to_ns(evaluation.wait_until) > 0:
            self._recently_run.append((self._registry.monotonic(), evaluation))
        # No job label: timers never expire, so dispatched jobs would use up all series.
        labels = {"eval_type": evaluation.type, "triggered_by": evaluation.triggered_by}
        times = {"wait": wait_s, "process": process_s, "response": wait_s + process_s}
        for name, seconds in times.items():
            self._registry.observe(f"nomad.nomad.broker.{name}_time", seconds * 1000, **labels)


def _attempts(alloc: Allocation) -> tuple[int, int]:
    """Return the reschedules within the policy's interval, and its limit; zeros when there is no limit."""
    job = alloc.job
    group = find_group(job, alloc.task_group)
    policy = policy_of(job, group) if job is not None and group is not None else None
    if policy is None or not policy.attempts:
        return 0, 0
    events = alloc.reschedule_tracker.events if alloc.reschedule_tracker else None
    since_ns = fail_time(alloc) - (policy.interval or 0)
    return sum(event.reschedule_time > since_ns for event in events or ()), policy.attempts
