"""Job health reports an ephemeral disk that could not be inherited."""

from nomadpy.models.allocations.handover import DISK_LOST
from nomadpy.server.workloads.health.assess import assess
from tests.support.scheduler.scheduling_world import SECOND, cluster, make_job


def test_a_job_is_degraded_for_an_hour_after_it_loses_a_disk():
    world, job = cluster(), make_job()
    world.deploy(job)
    world.report(*world.live(job), client_description=f"{DISK_LOST}: its node is down")
    job = world.snapshot.job(job.namespace, job.id)
    result = assess(world.snapshot, job, now_ns=world.now)
    assert result.health.state == "degraded"
    assert result.health.reason == "started with an empty ephemeral disk: its node is down"
    assert result.recheck_ns == world.now + 3600 * SECOND
    assert assess(world.snapshot, job, now_ns=result.recheck_ns).health.state == "healthy"
