"""Values of variables reach a task only where its definition puts them."""

import re

import msgspec
import pytest

from nomadpy.acl.policy import check_rules, parse_rules
from nomadpy.agent.drivers.docker.image.auth import find_header
from nomadpy.agent.drivers.docker.policy import AuthPolicy, DockerTaskConfig, TaskAuth
from nomadpy.agent.services.certificates import NodeProof, ServerCredentials
from nomadpy.agent.variable_access import explain_denial
from nomadpy.models.access.variable import Variable
from nomadpy.models.calls import SignedIdentity
from nomadpy.models.jobs.task_blocks import RestartPolicy, Secret
from nomadpy.rpc.methods import variables
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import NoLeaderError, PermissionDeniedError
from nomadpy.simulator.real_agents.scripted_tasks import Script
from tests.support.agent.agent_world import LoopClock, World, allocation, task


def make_world() -> World:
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
    world = make_world()
    task_spec = task(
        secrets=[Secret(name="db", provider="nomad", path="app/${NOMAD_TASK_NAME}")],
        env={"URL": "db://${secret.db.user}:${secret.db.password}@host"},
    )
    alloc = allocation(task_spec)
    async with world.running(credentials=signed(world)):
        world.servers.want(alloc)
        await world.servers.until(lambda: world.driver.configs)
    (config,) = world.driver.configs
    assert config.env["URL"] == "db://me:hush@host"
    assert [name for name, value in config.env.items() if "hush" in value] == ["URL"]
    assert [request.id for request in world.servers.read] == ["app/task"]
    assert all("hush" not in str(report) for report in world.servers.reports)


@pytest.mark.parametrize(
    ("provider", "expected_message"),
    [
        ("aws", 'provider = "nomad"'),
        ("vault", "no vault block"),
        ("nomad", "does not support workload identities"),
    ],
)
async def test_a_secret_that_cannot_be_read_fails_the_task_and_explains_why(
    provider, expected_message
) -> None:
    world = make_world()
    alloc = allocation(task(secrets=[Secret(name="db", provider=provider, path="app/db")]))
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "failed")
    states = world.servers.reported[alloc.id].task_states or {}
    messages = [event.display_message for event in states["task"].events or []]
    assert any(expected_message in message for message in messages), messages


async def test_a_task_does_not_start_with_a_placeholder_for_a_secret() -> None:
    world = make_world()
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
    world = make_world()
    call, errors = world.servers.call, [NoLeaderError()]

    async def without_leader_once(method, *extra_args, **options):
        if method is variables.GET and errors:
            raise errors.pop()
        return await call(method, *extra_args, **options)

    monkeypatch.setattr(world.servers, "call", without_leader_once)
    policy = RestartPolicy(attempts=1, delay=10**9, interval=10**12, mode="fail")
    secret = Secret(name="db", provider="nomad", path="app/db")
    alloc = allocation(msgspec.structs.replace(task(secrets=[secret]), restart_policy=policy))
    async with world.running(credentials=signed(world)):
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) in ("running", "failed"))
    assert (errors, len(world.driver.configs)) == ([], 1)


async def failure_when_denied(world: World, monkeypatch: pytest.MonkeyPatch, alloc) -> str:
    """Run the allocation against servers that deny every variable read; return the event that reports it."""
    call = world.servers.call

    async def denying_call(method, request, **options):
        if method is variables.GET:
            raise PermissionDeniedError
        return await call(method, request, **options)

    def denials() -> list[str]:
        report = world.servers.reported.get(alloc.id)
        states = (report.task_states if report else None) or {}
        events = [event for state in states.values() for event in state.events or []]
        return [
            event.display_message
            for event in events
            if "Permission denied" in event.display_message
        ]

    monkeypatch.setattr(world.servers, "call", denying_call)
    async with world.running(credentials=signed(world)):
        world.servers.want(alloc)
        await world.servers.until(denials)
    return denials()[0]


async def test_a_denied_secret_names_the_path_and_a_policy_that_allows_it(monkeypatch) -> None:
    secret = Secret(name="db", provider="nomad", path="app/db", config={"namespace": "shared"})
    alloc = allocation(task(secrets=[secret]))
    message = await failure_when_denied(make_world(), monkeypatch, alloc)
    assert 'secret "db": Permission denied' in message
    assert 'variable "app/db" in namespace "shared"' in message
    policy, command = re.findall("`(.*?)`", message)
    assert command == f"nomadpy acl policy apply -namespace default -job {alloc.job_id} NAME FILE"
    check_rules(policy)
    (rules,) = parse_rules(policy).namespaces
    (allowed,) = rules.variables.paths
    assert (rules.name, allowed.path_spec) == ("shared", "app/db")
    assert "read" in allowed.capabilities


async def test_denied_registry_credentials_name_the_path_and_a_policy(monkeypatch) -> None:
    config = DockerTaskConfig(image="private", auth=TaskAuth(variable="registry/login"))

    async def make_ready(task, preparing):
        await find_header(config.image, config, AuthPolicy(), preparing)
        return task

    world = make_world()
    monkeypatch.setattr(world.driver, "make_ready", make_ready, raising=False)
    message = await failure_when_denied(world, monkeypatch, allocation(task()))
    assert "cannot read registry credentials" in message
    assert 'path "registry/login" { capabilities = ["read"] }' in message


def test_the_policy_for_a_dispatched_job_is_bound_to_its_parent() -> None:
    alloc = allocation(task())
    job = msgspec.structs.replace(alloc.job, parent_id="nightly report")
    child = msgspec.structs.replace(alloc, job=job, job_id="nightly report/dispatch-1")
    assert "-job 'nightly report' NAME FILE" in explain_denial(child, "app/db", "default")


async def test_a_releases_values_outlast_the_servers_and_the_agent(monkeypatch) -> None:
    world = make_world()
    call, outcomes = world.servers.call, [False] * 5 + [True]

    async def readable_once(method, *extra_args, **options):
        if method is variables.GET and not (outcomes and outcomes.pop(0)):
            raise NoLeaderError
        return await call(method, *extra_args, **options)

    monkeypatch.setattr(world.servers, "call", readable_once)
    secret = Secret(name="db", provider="nomad", path="nomad/jobs/job/group/~0123456789ab")
    crashing = task(secrets=[secret], env={"PASSWORD": "${secret.db.password}"}, attempts=1)
    world.driver.script("task", Script(runs_s=30.0, exit_code=1), Script())
    alloc = allocation(crashing)
    async with world.running(credentials=signed(world)):
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
    assert b"hush" not in await world.directories.read(alloc.id, "task", "secrets/.secret_values")
    async with world.running(credentials=signed(world)):
        await world.servers.until(lambda: len(world.driver.configs) == 2)
    assert [config.env["PASSWORD"] for config in world.driver.configs] == ["hush"] * 2
