"""Values of variables reach a task only where its definition puts them."""

from __future__ import annotations

import msgspec
import pytest
from agent_world import LoopClock, World, allocation, task

from nomadpy.agent.services.certificates import NodeProof, ServerCredentials
from nomadpy.entropy import SeededEntropy
from nomadpy.errors import NoLeaderError
from nomadpy.models.calls import SignedIdentity
from nomadpy.models.task_blocks import RestartPolicy, Secret
from nomadpy.models.variable import Variable
from nomadpy.rpc.methods import variables


def a_world() -> World:
    world = World()
    world.servers.identities = [SignedIdentity(name="default", jwt="own")]
    held = Variable(path="app/db", items={"user": "me", "password": "hush"})
    world.servers.variable = msgspec.json.encode(held)
    return world


def signed(world: World) -> ServerCredentials:
    """Identities for tasks, signed by the world's servers."""
    return ServerCredentials(
        world.servers,
        lambda: NodeProof(node_id="n", secret_id="s"),
        world.directories,
        LoopClock(),
        SeededEntropy(4),
        certificates=False,
    )


async def test_a_task_gets_the_values_that_its_definition_names() -> None:
    world = a_world()
    wanted = task(
        secrets=[Secret(name="db", provider="nomad", path="app/${NOMAD_TASK_NAME}")],
        env={"URL": "db://${secret.db.user}:${secret.db.password}@host"},
    )
    alloc = allocation(wanted)
    async with world.running(credentials=signed(world)):
        world.servers.want(alloc)
        await world.servers.until(lambda: world.driver.configs)
    (config,) = world.driver.configs
    assert config.env["URL"] == "db://me:hush@host"
    assert [name for name, value in config.env.items() if "hush" in value] == ["URL"]
    assert [request.id for request in world.servers.read] == ["app/task"]
    assert all("hush" not in str(report) for report in world.servers.reports)


@pytest.mark.parametrize(
    ("provider", "said"), [("vault", 'provider = "nomad"'), ("nomad", "no identities")]
)
async def test_a_secret_that_cannot_be_read_fails_the_task_and_says_why(provider, said) -> None:
    world = a_world()
    alloc = allocation(task(secrets=[Secret(name="db", provider=provider, path="app/db")]))
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "failed")
    states = world.servers.reported[alloc.id].task_states or {}
    messages = [event.display_message for event in states["task"].events or []]
    assert any(said in message for message in messages), messages


async def test_a_task_does_not_start_with_a_placeholder_for_a_secret() -> None:
    world = a_world()
    secret = Secret(name="db", provider="nomad", path="app/db")
    alloc = allocation(task(secrets=[secret], env={"PASSWORD": "${secret.db.pasword}"}))
    async with world.running(credentials=signed(world)):
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "failed")
    assert world.driver.configs == []
    states = world.servers.reported[alloc.id].task_states or {}
    messages = [event.display_message for event in states["task"].events or []]
    assert any("${secret.db.pasword}" in message for message in messages), messages


async def test_a_secret_is_read_again_after_an_election(monkeypatch: pytest.MonkeyPatch) -> None:
    world = a_world()
    call, errors = world.servers.call, [NoLeaderError()]

    async def without_leader_once(method, *more, **options):
        if method is variables.GET and errors:
            raise errors.pop()
        return await call(method, *more, **options)

    monkeypatch.setattr(world.servers, "call", without_leader_once)
    policy = RestartPolicy(attempts=1, delay=10**9, interval=10**12, mode="fail")
    secret = Secret(name="db", provider="nomad", path="app/db")
    alloc = allocation(msgspec.structs.replace(task(secrets=[secret]), restart_policy=policy))
    async with world.running(credentials=signed(world)):
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) in ("running", "failed"))
    assert (errors, len(world.driver.configs)) == ([], 1)
