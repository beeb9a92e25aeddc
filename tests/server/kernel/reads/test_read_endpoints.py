"""Object and list reads, including not-found errors."""

import asyncio
from typing import Any

import pytest

from nomadpy.models.jobs.job import JobSubmission
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import allocs, deployments, evals, jobs, namespaces, node_pools, nodes
from nomadpy.runtime.errors import NotFoundError
from nomadpy.state.engine.watch import Watches
from tests.support.server.server_world import World, job, rolling, running


async def test_one_allocation_comes_with_its_job_and_lists_by_prefix() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(job(count=3))
        await world.settled()
        alloc = node.wanted()[0]
        response = await world.get(allocs.GET, alloc.id)
        assert (response["ID"], response["Job"]["ID"]) == (alloc.id, "web")
        rows = await world.get(allocs.LIST, prefix=alloc.id[:8])
        assert [row["ID"] for row in rows] == [alloc.id]
        assert await world.get(allocs.SERVICES, alloc.id) == []
        assert len(await world.get(allocs.LIST, namespace="*")) == 3
        assert await world.get(allocs.LIST, namespace="zz") == []


@pytest.mark.parametrize(
    ("method", "text"),
    [
        (allocs.GET, "alloc not found"),
        (allocs.SERVICES, "alloc not found"),
        (evals.GET, "eval not found"),
        (deployments.GET, "deployment not found"),
        (nodes.GET, "node not found"),
        (jobs.GET, "job not found"),
        (jobs.SUMMARY, "job not found"),
        (jobs.SCALE_STATUS, "job not found"),
        (jobs.SUBMISSION, "job source not found"),
        (node_pools.GET, "node pool not found"),
        (namespaces.GET, "Namespace not found"),
    ],
)
async def test_not_found_error_names_the_object_kind(method: Method[Any, Any], text: str) -> None:
    async with running() as world:
        with pytest.raises(NotFoundError) as caught:
            await world.read(method, "0" * 36)
        assert (caught.value.message, caught.value.status) == (text, 404)
        assert "index" in caught.value.details


async def test_submitted_source_is_kept_for_each_version() -> None:
    async with running() as world:
        for number in range(2):
            text = JobSubmission(source=f"job v{number}", format="hcl2")
            await world.register(job(Meta={"v": str(number)}), submission=text)
        for number in range(2):
            response = await world.get(jobs.SUBMISSION, "web", flags={"version": str(number)})
            assert (response["Source"], response["Format"]) == (f"job v{number}", "hcl2")
            index = world.state.job_version("default", "web", number).job_modify_index
            owner = {
                "Namespace": "default",
                "JobID": "web",
                "Version": number,
                "JobModifyIndex": index,
            }
            assert response.items() >= owner.items()


async def test_deployments_are_listed_oldest_first_and_by_prefix() -> None:
    async with running() as world:
        await world.node()
        for name in ("web", "api"):
            await world.register(job(name, Update=rolling()))
            await world.settled()
        rows = await world.get(deployments.LIST)
        assert [row["JobID"] for row in rows] == ["web", "api"]
        response = await world.get(deployments.GET, rows[0]["ID"])
        assert response["Status"] == "running"
        prefix = await world.get(deployments.LIST, prefix=rows[1]["ID"][:8])
        assert [row["ID"] for row in prefix] == [rows[1]["ID"]]


async def test_built_in_pools_and_namespaces_exist() -> None:
    async with running() as world:
        assert [row["Name"] for row in await world.get(node_pools.LIST)] == ["all", "default"]
        assert [row["Name"] for row in await world.get(node_pools.LIST, prefix="d")] == ["default"]
        assert [row["Name"] for row in await world.get(namespaces.LIST)] == ["default"]
        assert (await world.get(namespaces.GET, "default"))["Name"] == "default"


async def test_actions_of_all_tasks_are_listed_with_their_task() -> None:
    task = {
        "Name": "task",
        "Driver": "mock_driver",
        "Resources": {"CPU": 10, "MemoryMB": 64},
        "Actions": [{"Name": "hello", "Command": "echo", "Args": ["hi"]}],
    }
    async with running() as world:
        await world.register(job(group={"Tasks": [task]}))
        assert await world.get(jobs.ACTIONS, "web") == [
            {"Name": "hello", "TaskName": "task", "TaskGroupName": "group"}
        ]
        assert await world.get(jobs.SERVICES, "web") == []


async def test_node_stubs_have_resources_and_os_only_on_request() -> None:
    async with running() as world:
        await world.node(attributes={"os.name": "debian", "driver.mock_driver": "1"})
        (plain,) = await world.get(nodes.LIST)
        assert not plain.get("NodeResources")
        (full,) = await world.get(nodes.LIST, flags={"resources": "", "os": "true"})
        assert full["NodeResources"]["Cpu"]["CpuShares"] == 2000
        assert full["Attributes"] == {"os.name": "debian"}


async def ids(world: World, **options: Any) -> list[str]:
    return [row["ID"] for row in await world.get(jobs.LIST, **options)]


async def test_jobs_are_listed_by_namespace_and_prefix() -> None:
    async with running() as world:
        for name in ("api", "web-1", "web-2"):
            await world.register(job(name))
        assert await ids(world) == ["api", "web-1", "web-2"]
        assert await ids(world, prefix="web") == ["web-1", "web-2"]
        assert await ids(world, prefix="web", namespace="*") == ["web-1", "web-2"]
        assert await ids(world, namespace="zz") == []
        assert await ids(world, filter='ID matches "1$"') == ["web-1"]


@pytest.mark.parametrize(
    "method",
    [jobs.GET, jobs.SUMMARY, jobs.ALLOCATIONS, jobs.EVALUATIONS, jobs.VERSIONS],
    ids=str,
)
async def test_job_change_does_not_wake_watchers_of_another_job(
    method: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running() as world:
        await world.node()
        for name in ("quiet", "busy"):
            await world.register(job(name))
        await world.settled()
        woken: list[int] = []
        call = Watches._call

        def counting_call(watches: Watches, index: int, due: dict[Any, None]) -> None:
            woken.append(len(due))
            call(watches, index, due)

        monkeypatch.setattr(Watches, "_call", counting_call)
        index = world.state.index
        async with asyncio.TaskGroup() as group:
            waiting = [
                group.create_task(world.read(method, "quiet", min_index=index, wait_ns=60 * 10**9))
                for _ in range(50)
            ]
            await asyncio.sleep(1)
            await world.register(job("busy", count=2))
            await world.settled()
            assert woken
            assert max(woken) < 50
            await world.register(job("quiet", count=2))
        assert all(task.result().index > index for task in waiting)
