"""Stop the allocations that use volumes, and reschedule their jobs."""

from collections.abc import Sequence

from nomadpy.fsm.commands import AllocTransition
from nomadpy.models.allocations.allocation import DesiredTransition
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.scheduler.availability import is_moving
from nomadpy.server.kernel.core import Core
from nomadpy.server.storage.volume_operations.progress import WaitingError
from nomadpy.server.storage.volume_operations.targets import consumers
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.state.tables.host_volumes import users_of


async def stop_users(core: Core, volumes: Sequence[HostVolume]) -> None:
    """Have the scheduler stop the volumes' allocations. Raises WaitingError until all of them have exited."""
    snapshot = core.snapshot()
    ids = sorted({alloc_id for volume in volumes for alloc_id in users_of(snapshot, volume)})
    running = [alloc for alloc in filter(None, map(snapshot.alloc, ids)) if not is_moving(alloc)]
    if running:
        keys = sorted({(alloc.namespace, alloc.job_id) for alloc in running})
        now_ns = core.clock.now_ns()
        await core.propose(
            AllocTransition(
                transitions={alloc.id: DesiredTransition(migrate=True) for alloc in running},
                evaluations=[
                    new_evaluations.for_job(job, "alloc-stop", entropy=core.entropy, now_ns=now_ns)
                    for job in filter(None, (snapshot.job(*key) for key in keys))
                ],
            )
        )
    if ids:
        raise WaitingError(f"allocation {ids[0]} has not stopped yet")


def evaluations_of_users(core: Core, volumes: Sequence[HostVolume]) -> list[Evaluation]:
    """Return an evaluation for each job that should be running on the volumes."""
    snapshot, now_ns = core.snapshot(), core.clock.now_ns()
    jobs = {user.job.id: user.job for volume in volumes for user in consumers(snapshot, volume)}
    return [
        new_evaluations.for_job(job, "node-update", entropy=core.entropy, now_ns=now_ns)
        for job in jobs.values()
        if job.status != "dead"
        and job.periodic is None
        and (job.parameterized_job is None or job.dispatched)
    ]
