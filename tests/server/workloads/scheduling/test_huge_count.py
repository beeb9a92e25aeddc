"""State from an earlier release may contain a job whose count is too large to schedule."""

import msgspec

from nomadpy.fsm.commands import JobRegister
from nomadpy.models.calls import JobDeregister
from nomadpy.rpc.methods import jobs
from nomadpy.server.workloads.evaluations import new_evaluations
from tests.support.server.server_world import job, running


async def test_a_job_with_a_huge_count_fails_its_evaluation_and_can_be_stopped() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(job(count=2))
        await world.settled()
        await node.obey()
        present = world.state.job("default", "web")
        assert present is not None
        (group,) = present.task_groups or ()
        core = world.leader.server.core
        huge = msgspec.structs.replace(
            present, task_groups=[msgspec.structs.replace(group, count=10_000_000)]
        )
        evaluation = new_evaluations.for_job(
            huge, "job-register", entropy=core.entropy, now_ns=core.clock.now_ns()
        )
        await core.propose(
            JobRegister(job=huge, submission=None, evaluation=evaluation, enforce_index=None)
        )
        finished = await world.evaluated(evaluation.id)
        assert finished.status == "failed"
        assert "requests 10000000 allocations" in finished.status_description
        assert len(node.wanted()) == 2
        await world.call(jobs.DEREGISTER, JobDeregister(job_id="web"))
        await world.settled()
        assert node.wanted() == []
