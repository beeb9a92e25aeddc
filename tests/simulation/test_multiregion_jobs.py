"""Jobs in several regions: their copies, the order of their deployments, and failover."""

import asyncio
import contextlib
from typing import Any

import msgspec
import pytest

from nomadpy.feature_state.releases.schema import STACKS
from nomadpy.models.calls import JobWrite
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.stack_meta import STACK_KEY
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.rpc.methods import deployments, jobs, releases
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import DefiniteError, IndefiniteError, NomadError
from tests.support.simulation.region_world import Region, federation, until

S = 1_000_000_000
FAILOVER = {"After": 15 * S}


def web(
    *counts: int, version: str = "1", update: dict[str, Any] | None = None, **block: Any
) -> dict[str, Any]:
    names = zip(("east", "west", "north"), counts, strict=False)
    regions = [{"Name": name, "Count": count, "Meta": {"at": name}} for name, count in names]
    small = {"CPU": 20, "MemoryMB": 16}
    task = {"Name": "t", "Driver": "mock_driver", "Env": {"V": version}, "Resources": small}
    return {
        "ID": "web",
        "Meta": {"owner": "me"},
        "Multiregion": {"Regions": regions, **block},
        "Update": {"MinHealthyTime": 2 * S, **(update or {})},
        "TaskGroups": [{"Name": "g", "Count": 0, "Tasks": [task]}],
    }


def stored(region: Region) -> Job:
    job = region.state.job("default", "web")
    assert job is not None
    return job


def latest(region: Region) -> Deployment:
    deployment = region.state.latest_deployment("default", "web")
    return (
        deployment
        if deployment and deployment.job_version == stored(region).version
        else Deployment()
    )


def running(regions: list[Region]) -> list[int]:
    return [sum(len(client.running) for client in region.clients) for region in regions]


async def statuses(regions: list[Region], expected: str) -> None:
    await until(lambda: [latest(region).status for region in regions] == expected.split())


async def deploy(regions: list[Region], job: dict[str, Any]) -> None:
    await regions[0].call(jobs.REGISTER, job=job)
    await statuses(regions, "successful " * len(regions))


async def test_regions_deploy_their_own_copies_one_after_the_other() -> None:
    async with federation(clients=1) as both:
        east, west = both
        for version in "12":
            job = web(2, 3, version=version, Strategy={"MaxParallel": 1})
            before = west.clients[0].running
            await west.call(jobs.REGISTER, job=job)
            await statuses(both, "running pending")
            await until(lambda: latest(east).status == "blocked")
            assert west.clients[0].running == before
            await statuses(both, "blocked running")
            await statuses(both, "successful successful")
        assert running(both) == [2, 3]
        assert stored(west).meta == {"owner": "me", "at": "west"}
        assert (await east.call(jobs.PLAN, to="west", job=job, diff=True))["Diff"]["Type"] == "None"
        await east.call(jobs.REGISTER, job=job)
        assert [stored(region).version for region in both] == [1, 1]
        await east.call(jobs.REGISTER, job={**msgspec.to_builtins(stored(east)), "Priority": 60})
        await statuses(both, "successful successful")
        assert [stored(region).priority for region in both] == [60, 50]


@pytest.mark.rotating(3)
@pytest.mark.parametrize(
    ("on_failure", "ends"),
    [
        ("", "blocked failed failed"),
        ("fail_all", "failed failed failed"),
        ("fail_local", "blocked failed blocked"),
    ],
)
async def test_on_failure_controls_which_other_regions_fail(on_failure: str, ends: str) -> None:
    async with federation(3, clients=1) as regions:
        east, west, _ = regions
        job = web(1, 1, 1, Strategy={"MaxParallel": 1, "OnFailure": on_failure})
        await east.call(jobs.REGISTER, job=job)
        await statuses(regions, "blocked running pending")
        await west.call(deployments.FAIL, id=latest(west).id)
        await statuses(regions, ends)
        if "blocked" in ends:
            await until(lambda: "west (failed)" in latest(east).status_description)
            await east.call(deployments.UNBLOCK, id=latest(east).id)
            await statuses(regions, ends.replace("blocked", "successful"))


async def test_canaries_wait_for_their_turn_and_a_failure_reverts_all_regions() -> None:
    async with federation(clients=1) as both:
        east, west = both
        settings = {
            "update": {"Canary": 1, "AutoRevert": True},
            "Strategy": {"MaxParallel": 1, "OnFailure": "fail_all"},
        }
        await deploy(both, web(1, 1, **settings))
        await east.call(jobs.REGISTER, job=web(1, 1, version="2", **settings))
        await asyncio.sleep(8)
        assert running(both) == [2, 1]
        await east.call(deployments.PROMOTE, deployment_id=latest(east).id)
        await until(lambda: running(both) == [1, 2])
        await west.call(deployments.FAIL, id=latest(west).id)
        await statuses(both, "successful successful")
        assert [stored(r).task_groups[0].tasks[0].env for r in both] == [{"V": "1"}] * 2


async def submit_stack(region: Region, *specs: dict[str, Any]) -> Any:
    writes = (JobWrite(job=spec | {"Meta": {STACK_KEY: "shop"}}) for spec in specs)
    return await region.call(releases.SUBMIT, stack="shop", jobs=tuple(writes))


def only_in(region: str, **fields: Any) -> dict[str, Any]:
    [group] = web()["TaskGroups"]
    return {"ID": "mail", "Region": region, "TaskGroups": [group | {"Count": 1}], **fields}


async def histories(regions: list[Region], expected: str) -> None:
    def of(region: Region) -> str:
        stack = region.state.rows(STACKS).get(("default", "shop"))
        return " ".join(entry.status for entry in stack.releases)

    await until(lambda: {of(region) for region in regions} == {expected}, seconds=300)


async def test_a_stack_that_spans_regions_is_one_release_in_each() -> None:
    async with federation(clients=1) as both:
        east, west = both
        settings = {
            "update": {"AutoRevert": True},
            "Strategy": {"MaxParallel": 1, "OnFailure": "fail_all"},
        }
        response = await submit_stack(east, web(1, 2, **settings), only_in("west"))
        submitted = response["Release"], response["OtherRegions"]["west"]
        job_ids = [[step["JobID"] for step in release["Services"]] for release in submitted]
        assert job_ids == [["web"], ["web", "mail"]]
        await statuses(both, "running pending")
        await histories(both, "deployed")
        assert running(both) == [1, 3]
        await submit_stack(east, web(1, 2, **settings), only_in("west"))
        assert [stored(region).version for region in both] == [0, 0]
        await histories(both, "deployed")
        await submit_stack(east, web(1, 2, version="2", **settings), only_in("west"))
        await statuses(both, "blocked running")
        await west.call(deployments.FAIL, id=latest(west).id)
        await histories(both, "deployed failed")
        await statuses(both, "successful successful")
        assert [stored(r).task_groups[0].tasks[0].env for r in both] == [{"V": "1"}] * 2


async def test_a_release_that_one_region_rejects_is_submitted_nowhere() -> None:
    async with federation() as (east, west):
        with pytest.raises(DefiniteError, match=r'pool "x".*"west"'):
            await submit_stack(east, web(1, 1), only_in("west", NodePool="x"))
        assert [list(region.state.jobs()) for region in (east, west)] == [[], []]


async def test_a_job_that_one_region_rejects_is_registered_nowhere() -> None:
    async with federation() as (east, west):
        for job, text in (
            (
                web(Regions=[{"Name": "east"}, {"Name": "west", "NodePool": "x"}]),
                'pool "x".*"west"',
            ),
            (web(Regions=[{"Name": "east"}] * 2), "twice"),
            (web(1, 1, 1), 'lists region "north"'),
            (web(), "1 to 32"),
            (web(1, -1), "negative"),
            (web(1, 1, Strategy={"OnFailure": "all"}), "fail_local"),
            (web(1, 1, Failover={"After": S}), "at least 10s"),
            ({**web(1, 1, Failover={}), "Type": "batch"}, "only for service jobs"),
        ):
            with pytest.raises(DefiniteError, match=text):
                await east.call(jobs.REGISTER, job=job)
        assert "negative" in (await east.call(jobs.VALIDATE, job=web(1, -1)))["Error"]
        east.cut_from(west)
        with pytest.raises(NomadError, match='region "west"'):
            await east.call(jobs.REGISTER, job=web(1, 1))
        assert not [*east.state.jobs(), *west.state.jobs()]


async def test_removed_region_is_reported() -> None:
    async with federation() as (east, _):
        await east.call(jobs.REGISTER, job=web(1, 1))
        response = await east.call(jobs.REGISTER, job=web(Regions=[{"Name": "west"}]))
        assert response["Region"] == "west"
        assert '"east" is no longer listed' in response["Warnings"]


async def test_partition_moves_nothing_without_failover_and_global_stop_reports_missed_regions() -> (
    None
):
    async with federation(clients=1) as both:
        east, west = both
        await deploy(both, web(1, 2))
        east.cut_from(west)
        await asyncio.sleep(65)
        assert running(both) == [1, 2]
        with pytest.raises(IndefiniteError, match='region "west"'):
            await east.call(jobs.DEREGISTER, job_id="web", is_global=True, purge=True)
        east.network.heal()
        await asyncio.sleep(10)
        assert running(both) == [0, 2]
        await east.call(jobs.DEREGISTER, job_id="web", is_global=True, purge=True)
        await until(lambda: running(both) == [0, 0])


async def test_remaining_regions_split_the_count_of_an_unreachable_region() -> None:
    async with federation(3, clients=1) as regions:
        east, west, north = regions
        await east.call(jobs.REGISTER, job=web(0, 1, 3, Failover=FAILOVER))
        await statuses([west, north], "successful successful")
        north.cut_from(east)
        await asyncio.sleep(25)
        assert running(regions) == [0, 1, 3]
        await north.servers[0].crash(power=True)
        await north.clients[0].crash(power=True)
        await until(lambda: running(regions) == [2, 2, 0])
        await statuses([west], "successful")
        await west.call(jobs.SCALE, job_id="web", group="g", count=5)
        east.network.heal()
        await north.servers[0].start()
        await asyncio.sleep(35)
        assert running(regions) == [2, 5, 0], "its servers are back, and its tasks are not"
        north.clients[0].start()
        await until(lambda: running(regions) == [0, 5, 3])


SEEDS = [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 13))]


@pytest.mark.parametrize("seed", SEEDS)
async def test_a_job_fails_over_and_back_while_leaders_change(seed: int) -> None:
    rng = SeededEntropy(f"failover {seed}")
    async with federation(seed=seed, servers=3, clients=1) as both:
        east, west = both
        job = web(2, 3, Failover={"After": 20 * S}, Strategy={"MaxParallel": 1})
        first = asyncio.create_task(east.call(jobs.REGISTER, job=job))
        await asyncio.sleep(rng.uniform(0, 0.04))
        await rng.choice(both).change_leader()
        with contextlib.suppress(NomadError):
            await first
        await asyncio.sleep(10)
        await deploy(both, job)
        own = [(region.clients[0].running, stored(region).version + 2) for region in both]
        east.cut_from(west)
        await asyncio.sleep(rng.uniform(0, 17))
        assert running(both) == [2, 3]
        await rng.choice(both).change_leader()
        await until(lambda: running(both) == [5, 5])
        await rng.choice(both).change_leader()
        east.network.heal()
        await asyncio.sleep(rng.uniform(0, 17))
        assert running(both) == [5, 5]
        await rng.choice(both).change_leader()
        await until(lambda: running(both) == [2, 3])
        await statuses(both, "successful successful")
        assert [(region.clients[0].running, stored(region).version) for region in both] == own


async def test_unused_region_count_produces_a_warning() -> None:
    async with federation() as (east, _):
        job = web(1, 3)
        assert "no effect" not in (await east.call(jobs.PLAN, job=job))["Warnings"]
        job["TaskGroups"][0]["Count"] = 2
        for method in (jobs.VALIDATE, jobs.PLAN, jobs.REGISTER):
            warnings = (await east.call(method, job=job))["Warnings"]
            assert 'region "west" has no effect' in warnings
            assert "east" not in warnings
