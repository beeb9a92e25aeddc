"""An allocation on a disconnected node is replaced only as its group's reschedule policy allows."""

import pytest

from nomadpy.models.jobs.job import DisconnectStrategy, ReschedulePolicy
from tests.support.scheduler.scheduling_world import SECOND, cluster, make_group, make_job


@pytest.mark.parametrize(("attempts", "expected"), [(0, ["unknown"]), (1, ["pending", "unknown"])])
def test_a_group_without_reschedule_attempts_waits_for_its_node(attempts, expected):
    world = cluster()
    group = make_group(
        disconnect=DisconnectStrategy(lost_after=300 * SECOND, replace=True),
        reschedule_policy=ReschedulePolicy(attempts=attempts, interval=3600 * SECOND),
    )
    job = make_job("web", group)
    world.deploy(job)
    (first,) = world.live(job)
    world.report(first)
    world.change_node(first.node_id, status="disconnected")
    for _ in range(2):
        world.run(job, "node-update")
        assert sorted(alloc.client_status for alloc in world.live(job)) == expected
    world.now += 301 * SECOND
    world.run(job, "max-disconnect-timeout")
    assert [alloc.client_status for alloc in world.live(job)] == ["pending"]
