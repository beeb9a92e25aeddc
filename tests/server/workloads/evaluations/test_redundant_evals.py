"""A job on many nodes that change together is scheduled a few times, and not once for each node."""

from collections import Counter

import pytest

from nomadpy.fsm.commands import EvalUpsert, NodeStatus
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.runtime.errors import ProposalTimeoutError
from tests.support.server.server_world import job, running


def evaluations(world, trigger, count):
    return [
        Evaluation(
            id=world.entropy.uuid(),
            namespace="default",
            job_id="web",
            type="service",
            priority=50,
            status="pending",
            triggered_by=trigger,
        )
        for _ in range(count)
    ]


@pytest.mark.parametrize(("failed_writes", "scheduled"), [(0, 3), (1, 4)])
async def test_redundant_evaluations_are_canceled_and_allocations_move(
    failed_writes, scheduled, monkeypatch
):
    async with running() as world:
        lost = await world.node("n0")
        await world.register(job())
        await world.settled()
        spare = await world.node("n1")
        core = world.leader.server.core
        propose, failures = core.propose, [ProposalTimeoutError("late")] * failed_writes

        async def unreliable(command, **options):
            if failures and isinstance(command, EvalUpsert) and len(command.evals) > 100:
                raise failures.pop()
            return await propose(command, **options)

        monkeypatch.setattr(core, "propose", unreliable)
        new_evaluations = evaluations(world, "node-update", 450)
        await propose(NodeStatus(node_id=lost.id, status="down", evaluations=new_evaluations))
        others = evaluations(world, "job-register", 5)
        await propose(EvalUpsert(evals=others))
        await world.settled()

        statuses = Counter(world.state.eval(evaluation.id).status for evaluation in new_evaluations)
        assert statuses == {"complete": scheduled, "canceled": 450 - scheduled}
        assert {world.state.eval(evaluation.id).status for evaluation in others} == {"complete"}
        assert len(spare.wanted()) == 1
