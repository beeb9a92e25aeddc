"""The job graph: nodes, edges, states, the queue and visibility."""

from typing import Any

import pytest

from nomadpy.models.jobs.job_graph import JobGraph
from nomadpy.rpc.methods import jobs
from nomadpy.runtime.errors import NotFoundError
from nomadpy.server.workloads.jobs import graph as job_graph
from nomadpy.server.workloads.jobs.graph import graph_of_job, graph_of_jobs
from tests.support.server.server_world import World, job, running


def batch(name: str, *needs: str, **fields: Any) -> dict[str, Any]:
    new_job = job(name, Type="batch", Update=None, **fields)
    new_job["TaskGroups"][0]["ReschedulePolicy"] = {"Attempts": 0, "Unlimited": False}
    return new_job | {"DependsOn": [{"Job": need} for need in needs]}


def states(graph: Any) -> dict[str, str]:
    return {node["JobID"]: node["State"] for node in graph["Nodes"]}


async def chain(world: World) -> None:
    """Register a <- b <- c, x <- c, and one unrelated job."""
    for spec in (batch("c", "b", "x"), batch("b", "a"), batch("a"), batch("alone")):
        await world.register(spec)
    await world.settled()


async def test_a_graph_has_every_job_that_waits_or_is_waited_for() -> None:
    async with running() as world:
        node = await world.node()
        await chain(world)
        graph = await world.get(jobs.GRAPH)
        assert states(graph) == {"a": "running", "b": "waiting", "c": "waiting", "x": "absent"}
        edges = {(edge["JobID"], edge["DependsOn"]): edge for edge in graph["Edges"]}
        assert set(edges) == {("b", "a"), ("c", "b"), ("c", "x")}
        assert (edges["b", "a"]["State"], edges["b", "a"]["Condition"]) == ("waits", "complete")
        assert edges["c", "x"]["Text"] == 'job "x" to be registered'
        await node.report(*[a for a in node.wanted() if a.job_id == "a"], status="failed")
        await world.until(lambda: world.state.job("default", "c").status == "dead")  # type: ignore[union-attr]
        graph = await world.get(jobs.GRAPH)
        assert states(graph) == {"a": "failed", "b": "failed", "c": "failed", "x": "absent"}


async def test_graph_of_one_job_omits_unrelated_jobs() -> None:
    async with running() as world:
        await chain(world)
        await world.register(batch("branch", "a"))
        assert set(states(await world.get(jobs.GRAPH, flags={"job": "b"}))) == {"a", "b", "c"}
        assert set(states(await world.get(jobs.GRAPH, flags={"job": "alone"}))) == {"alone"}
        # Not registered, but waited for.
        assert set(states(await world.get(jobs.GRAPH, flags={"job": "x"}))) == {"c", "x"}
        with pytest.raises(NotFoundError):
            await world.get(jobs.GRAPH, flags={"job": "nobody"})


async def test_a_caller_sees_no_state_of_a_namespace_that_it_may_not_read(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running() as world:
        await chain(world)

        def states_by_job(graph: JobGraph) -> dict[str, str]:
            return {node.job_id: node.state for node in graph.nodes}

        assert states_by_job(graph_of_jobs(world.state, None, lambda _: False)) == {}
        hidden = graph_of_job(world.state, ("default", "b"), lambda _: False)
        assert (states_by_job(hidden), hidden.edges) == ({"b": ""}, ())
        monkeypatch.setattr(job_graph, "MAX_JOBS", 3)
        assert graph_of_jobs(world.state, None, lambda _: True).left_out == 1
