"""Compute a resource recommendation from a task's usage and its `scaling "cpu"` or `scaling "mem"` block. Pure.

Strategy names come from the Nomad Autoscaler's Dynamic Application Sizing documentation.
"""

import math
from typing import Any

import msgspec

from nomadpy.jobspec.validation.task import MIN_CPU_MHZ, MIN_MEMORY_MB
from nomadpy.models.autoscaling.recommendation import (
    CPU,
    MEASURED,
    MEMORY,
    Recommendation,
    Target,
    Usage,
    amount_at,
    sizing_policies,
    task_at,
)
from nomadpy.models.autoscaling.scaling import ScalingPolicy
from nomadpy.models.jobs.job import Job
from nomadpy.scheduler.scaling.policy import MAX_CHECKS, labelled, read_duration, unknown_settings
from nomadpy.scheduler.scaling.usage import DAY_S, DAYS, mean, peak, percentile

LEAST = {CPU: MIN_CPU_MHZ, MEMORY: MIN_MEMORY_MB}
MOST = 2**31 - 1
HEADROOM = 1.15
AFTER_OOM = 1.25
TOLERANCE = 0.1
"""A smaller difference is not worth a restart of the task, or an entry in the log."""
_DAY_NS = DAY_S * 1_000_000_000
_DEFAULT_PERCENT = {CPU: 95.0, MEMORY: 100.0}


class Sizing(msgspec.Struct, frozen=True, kw_only=True):
    """A valid sizing policy.

    percents: each check's percentile, or None for the mean. current: the task's current request.
    """

    policy_id: str
    current: int
    least: int
    most: int
    percents: tuple[float | None, ...]
    cooldown_ns: int


def read_sizings(job: Job) -> tuple[dict[Target, Sizing], list[str]]:
    """Return the valid policies of a job's tasks, and the error messages for the rest."""
    usable, notes = {}, []
    for target, policy in sizing_policies(job).items():
        problems: list[str] = []
        sizing = _read(job, target, policy, problems)
        if not problems:
            usable[target] = sizing
        _, _, group, task, resource = target
        notes += [
            f'group "{group}": task "{task}": cannot recommend a value for {resource}: {f}'
            for f in problems
        ]
    return usable, notes


def _read(job: Job, target: Target, policy: ScalingPolicy, problems: list[str]) -> Sizing:
    resource, block = target[4], policy.policy or {}
    current = amount_at(job, target)
    if job.parent_id or job.periodic is not None or job.parameterized_job is not None:
        problems.append("periodic and parameterized jobs are not measured")
    if not current:
        problems.append("the task reserves whole cores")
    minimum = max(policy.min, LEAST[resource])
    maximum = min(limit for limit in (policy.max, _memory_max(job, target), MOST) if limit > 0)
    if maximum < minimum:
        problems.append(f"the minimum ({minimum}) is greater than the maximum ({maximum})")
    problems += unknown_settings(block, ("check", "cooldown", "evaluation_interval", "target"), "")
    checks = list(labelled(block.get("check")))
    if len(checks) > MAX_CHECKS:
        problems.append(f"the policy has {len(checks)} checks, but the limit is {MAX_CHECKS}")
    percents = tuple(_percent(name, body, problems) for name, body in checks[:MAX_CHECKS])
    return Sizing(
        policy_id=policy.id,
        current=current,
        least=minimum,
        most=maximum,
        percents=percents or (_DEFAULT_PERCENT[resource],),
        cooldown_ns=read_duration(block, "cooldown", _DAY_NS, problems),
    )


def _memory_max(job: Job, target: Target) -> int:
    task = task_at(job, target)
    return task.resources.memory_max_mb if target[4] == MEMORY and task and task.resources else 0


def _percent(name: str, check: dict[str, Any], problems: list[str]) -> float | None:
    match list(labelled(check.get("strategy"))):
        case [("app-sizing-avg", _)]:
            return None
        case [("app-sizing-max", _)]:
            return 100.0
        case [("app-sizing-percentile", settings)]:
            problems += unknown_settings(settings, ("percentile",), f'check "{name}"')
            percentile_text = str(settings.get("percentile", 99))
            if (
                percentile_text.replace(".", "", 1).isdecimal()
                and 0 < float(percentile_text) <= 100
            ):
                return float(percentile_text)
            problems.append(
                f'check "{name}": percentile must be greater than 0 and at most 100, not {percentile_text[:40]!r}'
            )
        case _:
            problems.append(
                f'check "{name}" requires exactly one strategy: app-sizing-percentile, '
                "app-sizing-max, or app-sizing-avg"
            )
    return None


def recommend(
    sizing: Sizing,
    usage: Usage,
    present: Recommendation | None,
    *,
    evaluate_after_s: float,
    now_ns: int,
) -> Recommendation | None:
    """Return the recommendation that the target should have: `present` itself, a new one without an id, or None."""
    if present is not None and not present.measured:
        return present
    recent_oom = now_ns - usage.oom_ns < DAYS * _DAY_NS
    floor = usage.oom_mb * AFTER_OOM if recent_oom else 0.0
    starved = recent_oom and usage.oom_mb >= sizing.current
    if not starved and (usage.observed_s < evaluate_after_s or not usage.weights):
        return None
    used = max(mean(usage) if p is None else percentile(usage, p) for p in sizing.percents)
    value = min(max(math.ceil(max(used * HEADROOM, floor)), sizing.least), sizing.most)
    if value == sizing.current or (
        not starved and _is_within_tolerance(sizing.current, value, sizing)
    ):
        return None
    if present is not None and _is_within_tolerance(present.value, value, sizing):
        return present
    if (
        present is None
        and usage.oom_ns <= usage.offered_ns
        and now_ns < usage.offered_ns + sizing.cooldown_ns
    ):
        return None
    return _recommendation(sizing, usage, value, after_oom=floor > used * HEADROOM)


def _is_within_tolerance(amount: int, value: int, sizing: Sizing) -> bool:
    return abs(value - amount) <= TOLERANCE * amount and sizing.least <= amount <= sizing.most


def _recommendation(sizing: Sizing, usage: Usage, value: int, *, after_oom: bool) -> Recommendation:
    namespace, job_id, group, task, resource = usage.target
    meta = {
        MEASURED: True,
        "nomad_policy_id": sizing.policy_id,
        "observed_seconds": round(usage.observed_s),
    }
    if after_oom:
        meta["out_of_memory_at_mb"] = usage.oom_mb
    stats = {
        "min": percentile(usage, 0),
        "mean": mean(usage),
        "p99": percentile(usage, 99),
        "max": peak(usage),
    }
    return Recommendation(
        namespace=namespace,
        job_id=job_id,
        group=group,
        task=task,
        resource=resource,
        value=value,
        meta=meta,
        stats={name: round(stat, 2) for name, stat in stats.items()},
    )
