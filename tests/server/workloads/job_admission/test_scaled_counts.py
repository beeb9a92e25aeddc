"""Re-registering a job preserves its scaled count."""

from typing import Any

from nomadpy.models import calls
from nomadpy.models.jobs.job import JobSubmission, TaskGroup
from nomadpy.rpc.methods import jobs
from tests.support.server.server_world import World, body, job, running

FILE = JobSubmission(source="job", format="hcl2")


def spec(count: int, **fields: Any) -> dict[str, Any]:
    return job(
        count=count,
        group={"Scaling": {"Min": 1, "Max": 30, "Enabled": True, "Policy": {}}},
        **fields,
    )


def group(world: World) -> TaskGroup:
    job = world.state.job("default", "web")
    assert job is not None
    return (job.task_groups or [])[0]


async def scale(world: World, count: int) -> None:
    await world.call(jobs.SCALE, calls.JobScale(job_id="web", group="group", count=count))


async def plan(world: World, raw: dict[str, Any], **kwargs: Any) -> Any:
    return body(await world.call(jobs.PLAN, calls.JobWrite(job=raw, diff=True, **kwargs)))


async def test_a_new_image_does_not_undo_the_scaled_count_and_a_new_count_does() -> None:
    async with running() as world:
        await world.register(spec(6), submission=FILE)
        await scale(world, 19)
        first = group(world).scaling
        assert first is not None
        assert first.file_count == 6
        planned = await plan(world, spec(6, Priority=60))
        assert "keeping the scaled count of 19" in planned["Warnings"]
        assert planned["Diff"]["TaskGroups"][0]["Fields"] is None
        response = await world.register(spec(6, Priority=60), submission=FILE)
        assert (group(world).count, response["Warnings"].count("19")) == (19, 0)
        planned = await plan(world, spec(8))
        assert (
            "count 19 -> 8 because the count in the job file changed from 6 to 8"
            in (planned["Warnings"])
        )
        assert "19 -> 8" in (await world.register(spec(8), submission=FILE))["Warnings"]
        assert group(world).count == 8


async def test_a_plan_preserves_counts_as_the_registration_does() -> None:
    async with running() as world:
        await world.register(job(count=6))
        await scale(world, 19)
        assert "count 19 -> 6 because" in (await plan(world, job(count=6)))["Warnings"]
        kept = await plan(world, job(count=6), preserve_counts=True)
        assert "19 -> 6" not in kept["Warnings"]
        assert kept["Diff"]["Type"] == "None"
        await world.register(job(count=6), preserve_counts=True)
        assert group(world).count == 19


async def test_a_revert_brings_back_the_job_and_not_its_old_size() -> None:
    async with running() as world:
        await world.register(spec(6), submission=FILE)
        await scale(world, 9)
        await world.register(spec(6, Priority=60), submission=FILE)
        await scale(world, 19)
        await world.call(jobs.REVERT, calls.JobRevert(job_id="web", version=1))
        job = world.state.job("default", "web")
        assert job is not None
        assert (job.priority, group(world).count) == (50, 19)


async def test_resources_are_preserved_on_request() -> None:
    async with running() as world:
        await world.register(job(cpu=300))
        await world.register(job(cpu=100, Priority=60), preserve_resources=True)
        (task,) = group(world).tasks or []
        assert task.resources is not None
        assert task.resources.cpu == 300
