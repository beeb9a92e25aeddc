"""The users that a node denies, and the shared folders that it hides from a task."""

import pytest

from nomadpy.models.jobs.stack_meta import JOB_FILE_KEY, STACK_KEY
from tests.support.agent.agent_world import World, allocation, task

CHECKED = {"user.checked_drivers": "exec, scripted"}


@pytest.mark.parametrize(
    ("options", "user", "status"),
    [
        ({}, "root", "running"),
        ({"user.denylist": "root"}, "root", "running"),
        (CHECKED, "root", "failed"),
        (CHECKED | {"user.denylist": ""}, "root", "running"),
        (CHECKED | {"user.denylist": "app"}, "root", "running"),
        (CHECKED | {"user.denylist": "root, app"}, "app", "failed"),
        (CHECKED | {"user.blacklist": "app"}, "app:staff", "failed"),
        (CHECKED | {"user.denylist": "root"}, "0", "failed"),
        (CHECKED | {"user.denylist": "root"}, "${meta_user}", "failed"),
    ],
)
async def test_a_task_of_a_checked_driver_cannot_run_as_a_denied_user(options, user, status):
    world = World()
    async with world.running(options=options):
        alloc = allocation(task(user=user, env={"meta_user": "root"}))
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) in ("running", "failed"))
        assert world.servers.status(alloc.id) == status
    is_denied = status == "failed"
    assert ("user.denylist" in str(world.servers.reported[alloc.id].task_states)) == is_denied
    assert bool(world.driver.configs) != is_denied


@pytest.mark.parametrize(
    ("meta", "hidden"),
    [
        ({STACK_KEY: "pod"}, ["data", "scratch"]),
        ({STACK_KEY: "pod", JOB_FILE_KEY: "true"}, []),
        (None, []),
    ],
)
async def test_the_volumes_of_an_imported_group_are_hidden_from_all_its_tasks(meta, hidden):
    binds = ["../alloc/data:/own", "../alloc/scratch/a/b:/b:ro", "local/tmp:/c"]
    alloc = allocation(task("main", config={"volumes": binds}), task("side"), job={"meta": meta})
    world = World()
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: len(world.driver.configs) == 2)
    assert [config.hidden_folders for config in world.driver.configs] == [hidden, hidden]
