"""Decide a job's counts when it is re-registered after being scaled. Pure.

A job file sets a group's initial count. If an enabled scaling policy manages the group, rerunning the file keeps
the scaled count unless the count in the file has changed. To detect that, the policy stores the file's count
(`file_count`) whenever the group's count differs from it.
"""

from collections.abc import Collection, Iterable

import msgspec

from nomadpy.models.autoscaling.scaling import ScalingEvent, ScalingPolicy
from nomadpy.models.jobs.job import Job, TaskGroup


class Wishes(msgspec.Struct, frozen=True, kw_only=True):
    """What the request specifies about counts.

    preserve: True keeps the current counts, False uses the request's, and None defers to each group's policy.
    given: the groups that have an explicit count in the request; the others start at their policy's minimum.
    from_file: the request includes job file source. Otherwise, it may be a stored job that was read and modified,
    whose count is simply the scaled count.
    """

    preserve: bool | None = None
    given: Collection[str] = ()
    from_file: bool = False


class Counted(msgspec.Struct, frozen=True, kw_only=True):
    """The job with its final counts.

    lost: messages about scaled counts that change. kept: messages about those that are preserved.
    """

    job: Job
    lost: list[str] = []
    kept: list[str] = []


def settle(
    job: Job,
    present: Job | None,
    wishes: Wishes,
    *,
    events: dict[str, list[ScalingEvent]],
) -> Counted:
    """Return the job to register in place of `present`.

    events: the current job's scaling events, newest first.
    """
    before = {group.name: group for group in (present.task_groups if present else None) or []}
    groups: list[TaskGroup] = []
    lost: list[str] = []
    kept: list[str] = []
    for group in job.task_groups or []:
        old = before.get(group.name)
        if present is None or old is None:
            groups.append(_with_count(group, group.count, None))
            continue
        count, reason = _count(group, old, wishes, stopped=present.stop)
        scaled = _file_count(old) != old.count or _last_scaled(events.get(group.name, ())) == (
            old.count
        )
        if scaled and not present.stop:
            title = f'group "{group.name}"'
            if count != old.count:
                lost.append(f"{title}: count {old.count} -> {count} because {reason}")
            elif count != group.count:
                kept.append(
                    f"{title}: keeping the scaled count of {count}; use -preserve-counts=false "
                    f"to apply the job file's count of {group.count}"
                )
        file_count = group.count
        if not wishes.from_file and file_count == old.count:
            file_count = _file_count(old)
        groups.append(_with_count(group, count, file_count))
    return Counted(
        job=msgspec.structs.replace(job, task_groups=groups or job.task_groups),
        lost=lost,
        kept=kept,
    )


def scaled_to(group: TaskGroup, count: int) -> TaskGroup:
    """The group with a count that did not come from its job file."""
    return _with_count(group, count, _file_count(group))


def _count(group: TaskGroup, old: TaskGroup, wishes: Wishes, *, stopped: bool) -> tuple[int, str]:
    """Return the count, and the reason if it differs from the current one."""
    policy = group.scaling
    if wishes.preserve is None:
        if stopped:
            return group.count, "the job was stopped"
        if policy is None or not policy.enabled:
            return group.count, (
                f"the job file specifies {group.count} and the group has no enabled "
                "scaling policy; use -preserve-counts to keep the current count"
            )
        if group.name in wishes.given and _changed(group, old):
            return group.count, (
                f"the count in the job file changed from {_file_count(old)} to {group.count}"
            )
    elif not wishes.preserve:
        return (
            group.count,
            f"the job file specifies {group.count} and counts are not being preserved",
        )
    if policy is None:
        return old.count, ""
    if old.count > policy.max:
        return policy.max, f"the scaling policy's maximum is {policy.max}"
    if old.count < policy.min:
        return policy.min, f"the scaling policy's minimum is {policy.min}"
    return old.count, ""


def _changed(group: TaskGroup, old: TaskGroup) -> bool:
    """Return whether the file's count has changed. A count that defaults to the policy's minimum is not explicit."""
    previous = _file_count(old)
    follows = (
        group.scaling is not None
        and old.scaling is not None
        and group.count == group.scaling.min
        and previous == old.scaling.min
    )
    return group.count != previous and not follows


def _file_count(group: TaskGroup) -> int:
    remembered = None if group.scaling is None else group.scaling.file_count
    return group.count if remembered is None else remembered


def _last_scaled(events: Iterable[ScalingEvent]) -> int | None:
    return next((event.count for event in events if event.count is not None), None)


def _with_count(group: TaskGroup, count: int, file_count: int | None) -> TaskGroup:
    policy: ScalingPolicy | None = group.scaling
    if policy is not None:
        kept = None if file_count == count else file_count
        policy = msgspec.structs.replace(policy, file_count=kept)
    return msgspec.structs.replace(group, count=count, scaling=policy)
