"""Validate job scaling policies against the available metric sources."""

from collections.abc import Mapping

import msgspec

from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.runtime.units import SECOND
from nomadpy.scheduler.scaling.policy import Defaults, Read, read_policy
from nomadpy.scheduler.scaling.queries import BUILT_IN, read_query
from nomadpy.scheduler.scaling.sizing import read_sizings
from nomadpy.server.kernel.settings import AutoscalerSettings


def drivers(settings: AutoscalerSettings) -> dict[str, str]:
    """Map each metric source's name to its driver."""
    return {name: name for name in BUILT_IN} | {n: apm.driver for n, apm in settings.apm.items()}


def evaluated(job: Job) -> dict[str, TaskGroup]:
    """The groups of a job whose policies are evaluated, by name."""
    if (
        job.stop
        or job.type not in ("service", "batch")
        or job.periodic is not None
        or (job.parameterized_job is not None and not job.dispatched)
    ):
        return {}
    return {
        group.name: group
        for group in job.task_groups or []
        if group.scaling is not None
        and group.scaling.enabled
        and group.scaling.type == "horizontal"
        # Without checks, only a waiting connection can change the count.
        and ((group.scaling.policy or {}).get("check") or group.scaling.min == 0)
    }


def policy_of(group: TaskGroup, settings: AutoscalerSettings, known: Mapping[str, str]) -> Read:
    """Return a group's policy and its errors, including query errors. known: from `drivers`."""
    block = None if group.scaling is None else group.scaling.policy
    defaults = Defaults(
        interval_ns=round(settings.interval_s * SECOND),
        cooldown_ns=round(settings.cooldown_s * SECOND),
    )
    parsed = read_policy(block, defaults, sources=known)
    if parsed.problems:
        return parsed
    problems: list[str] = []
    for check in parsed.policy.checks:
        if check.strategy.measures:
            try:
                read_query(known[check.source], check.query)
            except ValueError as error:
                problems.append(f'check "{check.name}": {error}')
    return msgspec.structs.replace(parsed, problems=problems)


def policy_notes(job: Job, settings: AutoscalerSettings | None) -> list[str]:
    """Return registration warnings for policies that cannot be evaluated."""
    if settings is None:
        return []
    known = drivers(settings)
    _, notes = read_sizings(job)
    for name, group in evaluated(job).items():
        parsed = policy_of(group, settings, known)
        notes += [
            f'group "{name}": its scaling policy is not evaluated: {f}' for f in parsed.problems
        ]
        notes += [f'group "{name}": scaling policy: {ignored}' for ignored in parsed.ignored]
    return notes
