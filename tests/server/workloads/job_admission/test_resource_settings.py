"""Settings in a `resources` block that have no effect get a warning."""

import pytest

from nomadpy.fsm import commands
from nomadpy.models.cluster.operator import SchedulerConfiguration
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
