"""Settings in a `resources` block that have no effect get a warning."""

import pytest

from nomadpy.fsm import commands
from nomadpy.models.cluster.operator import SchedulerConfiguration
from nomadpy.runtime.errors import ValidationError
from tests.server.workloads.job_admission.test_parents import submit
from tests.support.server.server_world import job, running


def with_task(**fields):
    spec = job("web")
    spec["TaskGroups"][0]["Tasks"][0] |= fields
    return spec


@pytest.mark.parametrize("memory_max_mb", [256, -1])
async def test_memory_max_gets_a_warning_until_oversubscription_is_enabled(memory_max_mb):
    spec = with_task(Resources={"MemoryMB": 32, "MemoryMaxMB": memory_max_mb})
    async with running() as world:
        # Nomad 1.11.3 uses these words.
        assert "memory_max value will be ignored" in await submit(world, spec)
        config = SchedulerConfiguration(memory_oversubscription_enabled=True)
        await world.leader.server.core.propose(commands.SchedulerConfigSet(config=config, cas=None))
        assert "memory_max" not in await submit(world, spec)


async def test_a_memory_max_that_docker_enforces_anyway_gets_no_warning():
    spec = with_task(
        Driver="docker",
        Config={"image": "web", "memory_hard_limit": 256},
        Resources={"MemoryMB": 32, "MemoryMaxMB": 256},
    )
    async with running() as world:
        assert "memory_max" not in await submit(world, spec)


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({}, "only the docker and exec drivers"),
        ({"Driver": "exec", "Config": {"command": "${NOMAD_CPU_LIMIT}"}}, "uses NOMAD_CPU_LIMIT"),
    ],
)
async def test_a_task_that_cannot_be_resized_gets_a_warning(fields, reason):
    async with running() as world:
        assert reason in await submit(world, with_task(Resources={"Resize": "in-place"}, **fields))


async def test_resize_needs_a_known_value():
    async with running() as world:
        with pytest.raises(ValidationError, match='resize must be "in-place" or "replace"'):
            await submit(world, with_task(Resources={"Resize": "yes"}))


async def test_preserving_resources_still_takes_the_new_resize_setting():
    async with running() as world:
        await world.register(with_task(Resources={"MemoryMB": 32}))
        spec = with_task(Resources={"MemoryMB": 64, "Resize": "in-place"})
        await world.register(spec, preserve_resources=True)
        resources = world.state.job("default", "web").task_groups[0].tasks[0].resources
        assert (resources.memory_mb, resources.resize) == (32, "in-place")
