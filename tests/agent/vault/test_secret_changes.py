"""With `change_mode = "deploy"`, a changed secret is reported to the servers instead of restarting every task."""

import asyncio

import pytest

from nomadpy.models.allocations.template_inputs import KIND, deploys_inputs, outdated_since
from nomadpy.models.jobs.task_blocks import Secret
from tests.support.agent.agent_world import allocation, kinds, task
from tests.support.agent.template_world import TemplateWorld, template
from tests.support.vault.vault_world import BUILTIN

VARIABLE = "vault/kv/db"
VAULT = {"default": BUILTIN}


def block(provider, path, change_mode="deploy"):
    secret = Secret(name="db", provider=provider, path=path, change_mode=change_mode)
    return task(secrets=[secret], env={"PASSWORD": "${secret.db.password}"})


TEXT = 'PASSWORD={{ with secret "kv/data/db" }}{{ .Data.data.password }}{{ end }}'
TASKS = {
    "variable block": block("nomad", VARIABLE),
    "vault block": block("vault", "kv/data/db"),
    "vault template": task(templates=[template(TEXT, change_mode="deploy")]),
}


@pytest.mark.parametrize("name", TASKS)
async def test_each_change_of_a_used_item_is_reported_once_across_agent_restarts(name):
    world, alloc = TemplateWorld(), allocation(TASKS[name])
    assert deploys_inputs(alloc.job)

    async def reports():
        await asyncio.sleep(60)
        return kinds(world.servers.reported[alloc.id]).count(KIND)

    world.catalog.put(VARIABLE, password="correct")
    async with world.running(vault=VAULT):
        world.servers.want(alloc)
        assert await reports() == 0
        world.catalog.put(VARIABLE, password="correct", password2="another job's")
        assert await reports() == 0
        world.catalog.drop(VARIABLE)
        assert await reports() == 0
    world.catalog.put(VARIABLE, password="mistyped")
    for _ in range(2):
        async with world.running(vault=VAULT):
            assert await reports() == 1
    assert outdated_since(world.servers.reported[alloc.id]) == 0
    assert world.starts() == 1
    assert "mistyped" not in f"{world.servers.reports} {await world.state.allocs()}"


@pytest.mark.parametrize("name", ["variable block", "vault block"])
async def test_removing_a_required_item_warns_and_does_not_replace_the_task(name):
    world, alloc = TemplateWorld(), allocation(TASKS[name])
    async with world.running(vault=VAULT):
        world.catalog.put(VARIABLE, password="correct")
        world.servers.want(alloc)
        for items in ({"pasword": "new"}, {"password": "correct"}):
            await asyncio.sleep(60)
            world.catalog.put(VARIABLE, **items)
        await asyncio.sleep(60)
    assert "no longer has password" in str(world.servers.reported[alloc.id])
    assert KIND not in kinds(world.servers.reported[alloc.id])
    assert world.starts() == 1


async def test_a_block_without_change_mode_is_not_watched():
    world = TemplateWorld()
    world.catalog.put(VARIABLE, password="correct")
    async with world.running():
        world.servers.want(allocation(block("nomad", VARIABLE, None)))
        await asyncio.sleep(60)
    assert (world.starts(), len(world.catalog.reads)) == (1, 1)
