"""Which counts a job gets when it is run again after it was scaled."""

from typing import Any

import pytest

from nomadpy.models.autoscaling.scaling import ScalingEvent, ScalingPolicy
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.scheduler.scaling.registered_counts import Counted, Wishes, scaled_to, settle


def job(count: int, *, low: int = 1, high: int = 50, **policy: Any) -> Job:
    scaling = ScalingPolicy(min=low, max=high, **{"enabled": True, **policy})
    return Job(id="web", task_groups=[TaskGroup(name="api", count=count, scaling=scaling)])


def plain(count: int) -> Job:
    return Job(id="web", task_groups=[TaskGroup(name="api", count=count)])


def scaled(present: Job, count: int) -> Job:
    (group,) = present.task_groups or []
    return Job(id="web", task_groups=[scaled_to(group, count)])


def register(
    new: Job,
    present: Job | None,
    *,
    given: bool = True,
    events: list[ScalingEvent] | None = None,
    **wishes: Any,
) -> Counted:
    explicit = {"api"} if given else set()
    wanted = Wishes(given=explicit, **{"from_file": True, **wishes})
    return settle(new, present, wanted, events={"api": events or []})


def count_of(counted: Counted) -> int:
    (group,) = counted.job.task_groups or []
    return group.count


def file_count(source_job: Job) -> int | None:
    (group,) = source_job.task_groups or []
    assert group.scaling is not None
    return group.scaling.file_count


def test_running_the_same_file_again_keeps_the_scaled_count_however_often() -> None:
    running = scaled(job(6), 19)
    for _ in range(3):
        reregistered = register(job(6), running)
        assert (count_of(reregistered), file_count(reregistered.job), reregistered.lost) == (
            19,
            6,
            [],
        )
        assert "keeping the scaled count of 19" in reregistered.kept[0]
        assert reregistered.job == running
        running = reregistered.job


def test_changed_count_in_the_file_wins_and_is_reported() -> None:
    changed = register(job(8), scaled(job(6), 19))
    assert (count_of(changed), file_count(changed.job)) == (8, None)
    assert changed.lost == [
        'group "api": count 19 -> 8 because the count in the job file changed from 6 to 8'
    ]


def test_count_that_tracks_the_minimum_is_not_explicit() -> None:
    running = scaled(job(2, low=2), 19)
    assert count_of(register(job(4, low=4), running)) == 19
    assert count_of(register(job(4, low=4), running, given=False)) == 19
    # Only one of the two changed, so the file sets an explicit count.
    assert count_of(register(job(4, low=2), running)) == 4


def test_removing_the_count_from_the_file_keeps_the_current_one() -> None:
    assert count_of(register(job(1), scaled(job(10), 19), given=False)) == 19


def test_the_kept_count_stays_within_the_bounds() -> None:
    running = scaled(job(6), 19)
    lowered = register(job(6, high=10), running)
    assert count_of(lowered) == 10
    assert lowered.lost == [
        'group "api": count 19 -> 10 because the scaling policy\'s maximum is 10'
    ]
    assert count_of(register(job(25, low=25), running, preserve=True)) == 25


@pytest.mark.parametrize(
    ("new", "preserve", "expected", "reason"),
    [
        (plain(6), None, 6, "the group has no enabled scaling policy"),
        (job(6, enabled=False), None, 6, "the group has no enabled scaling policy"),
        (plain(6), True, 19, ""),
        (job(6), False, 6, "counts are not being preserved"),
    ],
)
def test_without_a_policy_only_the_flag_keeps_a_count(
    new: Job, preserve: bool | None, expected: int, reason: str
) -> None:
    events = [ScalingEvent(message="cannot"), ScalingEvent(count=19)]
    result = register(new, plain(19), events=events, preserve=preserve)
    assert count_of(result) == expected
    assert [reason in text for text in result.lost] == ([True] if reason else [])


def test_unscaled_counts_change_without_a_warning() -> None:
    assert register(plain(6), plain(19)).lost == []
    assert register(job(6), job(19)).lost == []
    assert register(job(6), None) == Counted(job=job(6))


def test_a_stopped_job_starts_with_the_count_of_its_file() -> None:
    (group,) = scaled(job(6), 19).task_groups or []
    stopped = Job(id="web", stop=True, task_groups=[group])
    reregistered = register(job(6), stopped)
    assert (count_of(reregistered), reregistered.lost) == (6, [])


def test_resubmitting_a_stored_job_keeps_the_recorded_file_count() -> None:
    running = scaled(job(6), 19)
    written = register(job(19), running, from_file=False)
    assert (count_of(written), file_count(written.job)) == (19, 6)
    assert count_of(register(job(6), written.job)) == 19
    # From now on, the file's count is 19.
    result = register(job(19), running)
    assert file_count(result.job) is None
    assert count_of(register(job(19), scaled(result.job, 25))) == 25
