"""The client's spans, from a whole agent with scripted tasks."""

from nomadpy.agent.runner.task_spans import MAX_RESTARTS, TaskSpans
from nomadpy.simulator.real_agents.scripted_tasks import Script
from nomadpy.tracing.spans import JobTrace
from tests.support.agent.agent_world import SECOND, LoopClock, World, allocation, task


async def spans_until(status, script, *, attempts=0):
    world, spans = World(), []
    world.driver.scripts["task"] = [script]
    alloc = allocation(task(attempts=attempts))
    world.servers.want(alloc)
    async with world.running(observers=[TaskSpans(spans.append, LoopClock())]):
        await world.servers.until(lambda: world.servers.status(alloc.id) == status)
    assert {span.parent_id for span in spans} == {JobTrace(alloc.job).placement_id(alloc)}
    return spans


async def test_a_start_is_traced_with_its_duration():
    prepare, start = await spans_until("running", Script(start_s=3.0))
    assert (prepare.name, start.name) == ("task.prepare", "task.start")
    assert round((start.end_ns - start.start_ns) / SECOND) == 3
    assert not start.error


async def test_a_failed_start_is_an_error_that_does_not_quote_the_driver():
    spans = await spans_until("failed", Script(start_error="no such file: hunter2"))
    assert [bool(span.error) for span in spans] == [False, True]
    assert "hunter2" not in repr(spans)


async def test_a_crash_loop_stops_adding_spans():
    spans = await spans_until("failed", Script(runs_s=1.0, exit_code=1), attempts=20)
    starts = [span for span in spans if span.name == "task.start"]
    assert [span.attributes["nomad.task.restarts"] for span in starts] == [*range(MAX_RESTARTS + 1)]
    assert len({span.span_id for span in spans}) == len(spans)
