"""Fuzzy search and scaling policy lists."""

from typing import Any

import pytest

from nomadpy.rpc.methods import scaling, search
from nomadpy.runtime.errors import NotFoundError, ValidationError
from tests.support.server.server_world import World, job, running


async def fuzzy(world: World, text: str, context: str = "") -> Any:
    return (await world.get(search.FUZZY, text, flags={"context": context}))["Matches"]


def scaled(name: str) -> dict[str, Any]:
    policy = {"Min": 1, "Max": 5, "Policy": {"cooldown": "20s"}}
    return job(name, group={"Scaling": policy})


async def test_case_insensitive_substring_match_includes_its_scope() -> None:
    async with running() as world:
        await world.register(
            job("shop", config={"command": "/opt/cart"}, group={"Name": "shopping-CART"})
        )
        result = await fuzzy(world, "Cart", "jobs")
        assert result == {"groups": [{"ID": "shopping-CART", "Scope": ["default", "shop"]}]}


async def test_commands_and_images_are_found_with_their_task() -> None:
    async with running() as world:
        group = {
            "Tasks": [
                {"Name": "a", "Driver": "docker", "Config": {"image": "redis:7"}},
                {"Name": "b", "Driver": "raw_exec", "Config": {"command": "/bin/redis-cli"}},
            ]
        }
        await world.register(job("store", group=group))
        result = await fuzzy(world, "redis", "jobs")
        assert result == {
            "images": [{"ID": "redis:7", "Scope": ["default", "store", "group", "a"]}],
            "commands": [{"ID": "/bin/redis-cli", "Scope": ["default", "store", "group", "b"]}],
        }


async def test_prefix_matches_come_first_and_results_are_capped_at_100() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(job("my-web", cpu=1, count=0))
        for number in range(105):
            await world.register(job(f"web-{number:03}", cpu=1, count=0))
        response = await world.get(search.FUZZY, "web")
        names = [job["ID"] for job in response["Matches"]["jobs"]]
        assert names == [f"web-{number:03}" for number in range(100)]
        assert response["Truncations"]["jobs"] is True
        assert response["Truncations"]["nodes"] is False
        name = world.state.node(node.id).name
        nodes = await fuzzy(world, name.upper(), "nodes")
        assert nodes == {"nodes": [{"ID": name, "Scope": [node.id]}]}


@pytest.mark.parametrize(
    ("text", "message"), [("w", "at least 2 .* got 1"), ("w" * 257, "at most")]
)
async def test_a_search_that_would_find_all_or_nothing_is_rejected(text: str, message: str) -> None:
    async with running() as world:
        with pytest.raises(ValidationError, match=message):
            await fuzzy(world, text)


async def test_scaling_policies_are_listed_by_job_and_read_by_id() -> None:
    async with running() as world:
        for spec in (scaled("web"), scaled("db"), job("plain")):
            await world.register(spec)
        assert len(await world.get(scaling.LIST_POLICIES)) == 2
        (row,) = await world.get(scaling.LIST_POLICIES, flags={"job": "web"})
        target = {"Namespace": "default", "Job": "web", "Group": "group"}
        assert (row["Target"], row["Type"], row["Enabled"]) == (target, "horizontal", True)
        assert await world.get(scaling.LIST_POLICIES, flags={"type": "vertical_mem"}) == []
        assert len(await world.get(scaling.LIST_POLICIES, flags={"type": "horiz"})) == 2

        policy = await world.get(scaling.GET_POLICY, row["ID"])
        assert (policy["Min"], policy["Max"], policy["Policy"]) == (1, 5, {"cooldown": "20s"})
        assert policy["ModifyIndex"] == row["ModifyIndex"] > 0
        assert (await world.get(search.PREFIX, row["ID"][:8]))["Matches"]["scaling_policy"] == [
            row["ID"]
        ]
        with pytest.raises(NotFoundError, match="policy not found"):
            await world.get(scaling.GET_POLICY, "none")


async def test_a_reader_of_policies_is_woken_when_one_is_removed() -> None:
    async with running() as world:
        await world.register(scaled("web"))
        before = await world.read(scaling.LIST_POLICIES)
        await world.register(job("web"))
        after = await world.read(scaling.LIST_POLICIES, min_index=before.index, wait_ns=60 * 10**9)
        assert after.index > before.index
        assert after.body == b"[]"
