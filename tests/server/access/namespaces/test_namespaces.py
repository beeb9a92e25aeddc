"""Namespace RPCs: validation, namespace rules and object scoping."""

from typing import Any

import pytest

from nomadpy.models.access.namespace import Namespace, NamespaceCapabilities, Places
from nomadpy.models.calls import (
    JobDeregister,
    JobRevert,
    JobWrite,
    NamespaceWrite,
    NodePoolWrite,
    VariableApply,
)
from nomadpy.models.envelope import WriteOptions
from nomadpy.models.nodes.node import NodePool
from nomadpy.rpc.methods import jobs, namespaces, node_pools, variables
from nomadpy.runtime.errors import NomadError, ValidationError
from nomadpy.server.workloads.job_admission.namespace_rules import allows
from tests.support.server.server_world import World, body, job, running

IN_TEAM = WriteOptions(namespace="team")


async def make(world: World, name: str = "team", **fields: Any) -> None:
    await world.call(namespaces.UPSERT, NamespaceWrite(namespace=Namespace(name=name, **fields)))


async def registration_error(world: World, spec: dict[str, Any]) -> str:
    with pytest.raises(ValidationError) as caught:
        await world.register(spec, namespace="team")
    return caught.value.message.removeprefix("1 error occurred:\n\t* ").strip()


async def test_job_and_variable_names_are_scoped_by_namespace() -> None:
    async with running() as world:
        node = await world.node()
        await make(world)
        for namespace in ("default", "team"):
            await world.register(job(), namespace=namespace)
            options = WriteOptions(namespace=namespace)
            await world.call(
                variables.APPLY,
                VariableApply(path="a", op="set", items={"in": namespace}, options=options),
            )
        await world.until(lambda: len(node.wanted()) == 2, "both to be placed")
        for namespace in ("default", "team"):
            assert [row["ID"] for row in await world.get(jobs.LIST, namespace=namespace)] == ["web"]
            variable = await world.get(variables.GET, "a", namespace=namespace)
            assert variable["Items"] == {"in": namespace}
        with pytest.raises(ValidationError, match="has variables associated with it"):
            await world.write(namespaces.DELETE, "team")
        await world.call(variables.APPLY, VariableApply(path="a", op="delete", options=IN_TEAM))
        await world.call(jobs.DEREGISTER, JobDeregister(job_id="web", options=IN_TEAM))
        await world.until(lambda: len(node.wanted()) == 1, "one to be stopped")
        await node.obey()
        await world.settled()
        await world.write(namespaces.DELETE, "team")
        assert [row["Name"] for row in await world.get(namespaces.LIST)] == ["default"]
        assert len(node.wanted()) == 1


async def test_job_in_a_missing_namespace_is_rejected() -> None:
    async with running() as world:
        assert (
            await registration_error(world, job()) == 'job "web" is in nonexistent namespace "team"'
        )


async def test_drivers_and_network_modes_are_rejected_at_registration_plan_and_revert() -> None:
    async with running(strict_network_policy=False) as world:
        await make(world)
        await world.register(job(), namespace="team")
        await world.register(job(cpu=200), namespace="team")
        capabilities = NamespaceCapabilities(
            disabled_task_drivers=["mock_driver"], enabled_network_modes=["bridge"]
        )
        await make(world, capabilities=capabilities)
        text = 'used task driver "mock_driver" is not allowed in namespace "team"'
        assert await registration_error(world, job()) == text
        with pytest.raises(ValidationError, match="used task driver"):
            await world.call(jobs.PLAN, JobWrite(job=job(), options=IN_TEAM))
        with pytest.raises(ValidationError, match="used task driver"):
            await world.call(jobs.REVERT, JobRevert(job_id="web", version=0, options=IN_TEAM))
        response = body(await world.call(jobs.VALIDATE, JobWrite(job=job(), options=IN_TEAM)))
        assert response["ValidationErrors"] == [text]
        await make(world, capabilities=NamespaceCapabilities(enabled_network_modes=["bridge"]))
        network = {"Networks": [{"DynamicPorts": [{"Label": "http"}]}]}
        assert await registration_error(world, job(group=network)) == (
            'used group network mode "host" is not allowed in namespace "team"'
        )


@pytest.mark.parametrize("driver", ["java", "qemu"])
async def test_disabling_exec_disables_the_drivers_built_on_it(driver: str) -> None:
    async with running() as world:
        await make(world, capabilities=NamespaceCapabilities(disabled_task_drivers=["exec"]))
        tasks = {"Tasks": [{"Name": "t", "Driver": driver}]}
        assert await registration_error(world, job(group=tasks)) == (
            f'used task driver "{driver}" is not allowed in namespace "team"'
        )


async def test_jobs_use_the_namespaces_default_pool_and_never_a_denied_one() -> None:
    async with running() as world:
        for name in ("gpu-1", "cpu"):
            await world.call(node_pools.UPSERT, NodePoolWrite(pool=NodePool(name=name)))
        await make(world, node_pool_configuration=Places(default="gpu-1", allowed=[]))
        await world.register(job(), namespace="team")
        stored = world.state.job("team", "web")
        assert stored is not None
        assert stored.node_pool == "gpu-1"
        assert await registration_error(world, job(NodePool="cpu")) == (
            'node pool "cpu" is not allowed in namespace "team"; allowed pools: gpu-1'
        )


@pytest.mark.parametrize(
    ("pools", "name", "allowed"),
    [
        (Places(), "any", True),
        (Places(allowed=[]), "default", True),
        (Places(allowed=[]), "any", False),
        (Places(allowed=["gpu*"]), "gpu-1", True),
        (Places(allowed=["gpu*"]), "cpu", False),
        (Places(allowed=["a*b*c"]), "a-b-b-c", True),
        (Places(allowed=["ab*ba"]), "aba", False),
        (Places(denied=["*-test"]), "gpu-test", False),
        (Places(denied=["*-test"]), "gpu", True),
        (Places(default="gpu-test", denied=["*-test"]), "gpu-test", True),
    ],
)
def test_a_pool_is_allowed_by_its_name_or_a_pattern(
    pools: Places, name: str, allowed: bool
) -> None:
    assert allows(pools, name) is allowed


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"name": "bad name"}, 'invalid name "bad name". Must match regex'),
        ({"description": "x" * 257}, "description longer than 256"),
        (
            {"node_pool_configuration": Places(allowed=[], denied=[])},
            "allowed or denied node pools, not both",
        ),
    ],
)
async def test_invalid_namespace_is_rejected_with_a_reason(
    fields: dict[str, Any], message: str
) -> None:
    async with running() as world:
        with pytest.raises(NomadError) as caught:
            await make(world, **fields)
        assert message in caught.value.message
        assert caught.value.status == 500


@pytest.mark.parametrize("block", ["vault", "consul"])
async def test_a_restriction_that_would_not_apply_is_rejected(block: str) -> None:
    async with running() as world:
        with pytest.raises(ValidationError, match=f"the {block} block is not supported"):
            await make(world, **{f"{block}_configuration": Places(denied=["prod"])})
        await make(world, **{f"{block}_configuration": Places(default="default")})
        assert world.state.namespace("team") is not None
