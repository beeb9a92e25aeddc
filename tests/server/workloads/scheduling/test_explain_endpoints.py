"""The Job.Explain and Eval.Explain RPCs."""

import pytest

from nomadpy.models.calls import JobWrite
from nomadpy.rpc.methods import evals, jobs
from nomadpy.runtime.errors import NomadError
from tests.support.server.server_world import body, job, running


async def test_blocked_job_is_explained_with_its_evaluation() -> None:
    async with running() as world:
        await world.node()
        response = await world.register(job("huge", cpu=99_999))
        await world.evaluated(response["EvalID"])
        await world.settled()
        explanation = await world.get(jobs.EXPLAIN, "huge")
        (group,) = explanation["Groups"]
        assert group["Missing"] == 1
        assert "99,999 MHz exceeds the capacity of every node" in group["Suggestions"][0]
        blocked = [e for e in world.state.evals_by_job("default", "huge") if e.status == "blocked"]
        assert explanation["WaitingEval"] == blocked[0].id
        eval_explanation = await world.get(evals.EXPLAIN, response["EvalID"])
        assert (eval_explanation["EvalStatus"], eval_explanation["EvalTriggeredBy"]) == (
            "complete",
            "job-register",
        )
        assert eval_explanation["Groups"] == explanation["Groups"]


@pytest.mark.parametrize("kind", ["service", "system"])
async def test_unplaced_update_is_reported_while_the_old_version_runs(kind: str) -> None:
    async with running() as world:
        node = await world.node()
        await world.register(job(Type=kind))
        await world.settled()
        await node.obey()
        healthy = (await world.get(jobs.EXPLAIN, "web"))["Groups"][0]
        assert (healthy["Missing"], healthy["Suggestions"]) == (0, None)
        unsatisfiable = [{"LTarget": "${attr.kernel.name}", "RTarget": "windows", "Operand": "="}]
        await world.register(job(Type=kind, Constraints=unsatisfiable))
        await world.settled()
        (group,) = (await world.get(jobs.EXPLAIN, "web"))["Groups"]
        if kind == "system":
            # No node is feasible now, so the old allocations stop.
            assert group["Placed"] == 0
        else:
            assert (group["Placed"], group["Missing"]) == (0, 1)
            assert "windows" in group["Suggestions"][0]


async def test_a_job_is_explained_before_it_is_registered() -> None:
    async with running() as world:
        await world.node()
        spec = job("new")
        spec["TaskGroups"][0]["Tasks"][0]["Driver"] = "mock_drivr"
        explanation = body(await world.call(jobs.EXPLAIN_CHANGE, JobWrite(job=spec)))
        assert 'Did you mean "mock_driver"?' in explanation["Groups"][0]["Suggestions"][0]
        assert world.state.job("default", "new") is None


async def test_number_of_listed_nodes_is_configurable() -> None:
    async with running() as world:
        for number in range(3):
            await world.node(f"n{number}")
        await world.register(job("huge", cpu=99_999))
        explanation = await world.get(jobs.EXPLAIN, "huge", flags={"nodes": "1"})
        assert len(explanation["Groups"][0]["Nodes"]) == 1
        assert explanation["Groups"][0]["LeftOut"] == 2
        with pytest.raises(NomadError, match="nodes must be a number"):
            await world.get(jobs.EXPLAIN, "huge", flags={"nodes": "many"})


async def test_unknown_objects_are_reported() -> None:
    async with running() as world:
        with pytest.raises(NomadError, match="job not found"):
            await world.get(jobs.EXPLAIN, "nobody")
        with pytest.raises(NomadError, match="eval not found"):
            await world.get(evals.EXPLAIN, "00000000-0000-0000-0000-000000000001")
