"""Effects of the job fields that no feature's own tests set."""

import asyncio
from unittest import mock

import msgspec
import pytest

from nomadpy.agent.proxy.controller.local_allocations import resident_of
from nomadpy.agent.proxy.table import ExposedPath
from nomadpy.api.bodies import JobsParseRequest
from nomadpy.api.routes.job_parsing import parsed
from nomadpy.jobspec.canonical.canonicalize import canonicalize
from nomadpy.jobspec.parsing.decode import decode
from nomadpy.models.jobs.constraint import Affinity
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.service import Service
from nomadpy.models.jobs.task_blocks import ChangeScript, LogConfig
from nomadpy.simulator.real_agents.scripted_tasks import Script
from tests.support.agent.agent_world import SECOND, World, allocation, task
from tests.support.agent.template_world import TemplateWorld, template, templated
from tests.support.scheduler import scheduling_world as scheduling


def job_from(in_job="", in_task=""):
    text = f'job "j" {{\n{in_job}\ntask "t" {{\ndriver = "exec"\n{in_task}\n}}\n}}'
    return canonicalize(decode(parsed(JobsParseRequest(job_hcl=text)), Job))


@pytest.mark.parametrize(
    ("text", "operator", "value"),
    [
        *(
            (f'{name} = "1"', name, "1")
            for name in (
                "version",
                "semver",
                "regexp",
                "set_contains",
                "set_contains_all",
                "set_contains_any",
            )
        ),
        ("distinct_hosts = true", "distinct_hosts", "true"),
        ('distinct_property = "${meta.rack}"', "distinct_property", ""),
    ],
)
def test_a_shorthand_sets_the_constraints_operator(text, operator, value):
    (constraint,) = job_from(f"constraint {{ {text} }}").constraints
    assert (constraint.operand, constraint.r_target) == (operator, value)


def test_a_task_outside_a_group_inherits_the_jobs_env_vault_and_secret_blocks():
    job = job_from(
        'env { A = "1" }\nvault { role = "r" }\nsecret "s" {\nprovider = "nomad"\npath = "p"\n}'
    )
    (only,) = job.task_groups[0].tasks
    assert (only.env, only.vault.role, only.secrets[0].path) == ({"A": "1"}, "r", "p")


def test_logs_enabled_is_the_inverse_of_disabled():
    assert job_from(in_task="logs { enabled = false }").task_groups[0].tasks[0].log_config.disabled


def test_a_check_inherits_on_update_from_its_service():
    job = job_from(in_task='service {\non_update = "ignore"\ncheck { type = "tcp" }\n}')
    assert job.task_groups[0].tasks[0].services[0].checks[0].on_update == "ignore"


@pytest.mark.parametrize("kind", ["constraints", "affinities"])
def test_the_operator_decides_which_nodes_match(kind):
    for operator, expected in (("=", "a"), ("!=", "b")):
        rule = scheduling.constraint("${node.unique.name}", operator, "a")
        if kind == "affinities":
            rule = Affinity(l_target=rule.l_target, operand=operator, r_target="a", weight=100)
        world, job = scheduling.cluster("a", "b"), scheduling.make_job(**{kind: [rule]})
        world.deploy(job)
        assert [alloc.node_name for alloc in world.live(job)] == [expected]


async def run(world, alloc):
    world.servers.want(alloc)
    await world.servers.until(lambda: world.servers.status(alloc.id) == "running")


async def test_the_driver_gets_the_logs_settings():
    world, logs = World(), LogConfig(max_files=3, max_file_size_mb=4, disabled=True)
    async with world.running():
        await run(world, allocation(task(log_config=logs)))
    (config,) = world.driver.configs
    assert (config.log_max_files, config.log_max_file_mb, config.log_disabled) == (3, 4, True)


async def test_a_user_named_by_a_variable_runs_the_task_and_owns_its_directories(monkeypatch):
    world = World()
    monkeypatch.setattr(
        world.directories, "build", build := mock.AsyncMock(wraps=world.directories.build)
    )
    async with world.running():
        await run(world, allocation(task(user="${NOMAD_META_user}", meta={"user": "app"})))
    assert (world.driver.configs[0].user, build.call_args.args[-1]) == ("app", "app")


async def test_a_restart_waits_for_its_delay():
    world = World()
    world.driver.script("task", Script(runs_s=1, exit_code=1))
    async with world.running():
        world.servers.want(allocation(task(attempts=1, delay_s=40)))
        await world.servers.until(lambda: len(world.driver.started) == 2)
        assert asyncio.get_running_loop().time() > 40


async def test_a_change_script_is_stopped_after_its_timeout(monkeypatch):
    world, clock, durations = TemplateWorld(), asyncio.get_running_loop().time, []

    async def hang(*_, **__):
        started = clock()
        try:
            yield await asyncio.sleep(600)
        finally:
            durations.append(clock() - started)

    monkeypatch.setattr(world.driver, "exec", hang)
    script = ChangeScript(command="/a", timeout=42 * SECOND, run_on_first_render=True)
    async with world.running():
        await run(world, templated(template("text", change_mode="script", change_script=script)))
        await asyncio.sleep(100)
    assert durations == [pytest.approx(42)]


def test_the_proxy_opens_a_gateways_listener_an_upstream_and_an_exposed_path():
    proxy = {
        "Upstreams": [
            {"DestinationName": "db", "LocalBindAddress": "127.0.0.2", "LocalBindPort": 1}
        ],
        "Expose": {"Paths": [{"Path": "/metrics", "ListenerPort": "2", "LocalPathPort": 3}]},
    }
    gateway = {"Ingress": {"Listeners": [{"Port": 4, "Services": [{"Name": "api"}]}]}}
    blocks = [{"Connect": {"SidecarService": {"Proxy": proxy}}}, {"Connect": {"Gateway": gateway}}]
    alloc = allocation(group={"services": msgspec.convert(blocks, list[Service])})
    resident = resident_of(alloc, "global", "/run/a", [], [])
    assert [
        (upstream.service, upstream.address, upstream.port) for upstream in resident.upstreams
    ] == [("db", "127.0.0.2", 1), ("api", "0.0.0.0", 4)]
    assert resident.exposed == [ExposedPath(path="/metrics", port=2, target=3)]
