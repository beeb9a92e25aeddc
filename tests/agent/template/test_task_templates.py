"""Templates in a full agent: when files are written and how tasks are notified."""

import asyncio
from typing import Any

import msgspec
import pytest

from nomadpy.agent.drivers.base import ExecOutput
from nomadpy.agent.template.settings import TemplateSettings, Wait
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.template_inputs import KIND, outdated_since
from nomadpy.models.jobs.task_blocks import ChangeScript, WaitConfig
from nomadpy.rpc.methods import variables
from nomadpy.simulator.real_agents.scripted_tasks import Script
from tests.support.agent.agent_world import SECOND, kinds
from tests.support.agent.template_world import (
    PATH,
    TemplateWorld,
    event_messages,
    template,
    templated,
)

COLOR = '{{ with nomadVar "nomad/jobs/web" }}{{ .color }}{{ end }}'


async def wait_started(world: TemplateWorld, alloc: Allocation, *, reads: int = 1) -> None:
    """Wait until the allocation runs and its inputs are watched."""
    world.servers.want(alloc)
    await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
    await world.servers.until(lambda: world.catalog.waiting >= reads)


async def test_files_are_rendered_before_the_start_and_on_changes() -> None:
    world = TemplateWorld()
    world.catalog.put(color="blue")
    alloc = templated(
        template(COLOR, change_mode="noop"), template("{{ env `NOMAD_JOB_ID` }}", "a")
    )
    async with world.running():
        await wait_started(world, alloc)
        assert (await world.file(alloc, "local/out"), await world.file(alloc, "a")) == (
            "blue",
            "web",
        )
        world.catalog.put(color="red")
        await world.until_file(alloc, "local/out", "red")
        assert world.starts() == 1


async def test_a_missing_variable_blocks_the_start_and_an_event_names_it() -> None:
    world = TemplateWorld()
    alloc = templated(template(COLOR))
    async with world.running():
        world.servers.want(alloc)
        waiting_message = "Templates are waiting for nomadVar nomad/jobs/web@default"
        await world.servers.until(
            lambda: (
                alloc.id in world.servers.reported
                and waiting_message in event_messages(world, alloc)
            ),
            within_s=10,
        )
        assert world.starts() == 0
        world.catalog.put(color="blue")
        await world.servers.until(lambda: world.starts() == 1)
        assert await world.file(alloc, "local/out") == "blue"


async def test_a_denied_input_is_reported_with_the_reason() -> None:
    world = TemplateWorld()
    world.catalog.denied.add(PATH)
    alloc = templated(template(COLOR))
    denied = f'(Permission denied: job "{alloc.job_id}" cannot read variable "{PATH}"'
    rule = f'namespace "default" {{ variables {{ path "{PATH}" {{ capabilities = ["read"] }} }} }}'
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(
            lambda: (
                alloc.id in world.servers.reported
                and any(
                    denied in message and rule in message
                    for message in event_messages(world, alloc)
                )
            )
        )


async def test_several_changed_templates_lead_to_one_restart() -> None:
    world = TemplateWorld()
    world.catalog.put(color="blue")
    alloc = templated(*(template(COLOR, f"local/{n}", splay=3 * SECOND) for n in range(3)))
    async with world.running():
        await wait_started(world, alloc)
        world.catalog.put(color="red")
        await world.servers.until(lambda: world.starts() == 2)
        await asyncio.sleep(60)
        assert (world.starts(), await world.file(alloc, "local/2")) == (2, "red")
        assert "Template with change_mode restart re-rendered" in event_messages(world, alloc)


async def test_nothing_restarts_when_the_text_stays_the_same() -> None:
    world = TemplateWorld()
    world.catalog.put(color="blue", other="1")
    alloc = templated(template(COLOR))
    async with world.running():
        await wait_started(world, alloc)
        world.catalog.put(color="blue", other="2")
        await asyncio.sleep(60)
        assert world.starts() == 1


async def test_a_signal_is_sent_once_for_all_templates_that_want_it() -> None:
    world = TemplateWorld()
    world.catalog.put(color="blue")
    wants = {"change_mode": "signal", "change_signal": "SIGHUP"}
    alloc = templated(template(COLOR, "local/a", **wants), template(COLOR, "local/b", **wants))
    async with world.running():
        await wait_started(world, alloc)
        world.catalog.put(color="red")
        await world.servers.until(lambda: world.driver.running()[0].signals)
        await asyncio.sleep(30)
        assert (world.driver.running()[0].signals, world.starts()) == (["SIGHUP"], 1)


async def test_a_change_script_runs_in_the_task(monkeypatch: pytest.MonkeyPatch) -> None:
    world = TemplateWorld()
    world.catalog.put(color="blue")
    commands: list[list[str]] = []

    async def run(task_id: str, command: list[str], **_: Any) -> Any:
        commands.append(command)
        yield ExecOutput(channel="exit", exit_code=len(commands) - 1)

    monkeypatch.setattr(world.driver, "exec", run)
    script = ChangeScript(
        command="/reload",
        args=["now"],
        timeout=SECOND,
        run_on_first_render=True,
        fail_on_error=True,
    )
    alloc = templated(
        template(COLOR, change_mode="script", change_script=script), attempts=1, delay_s=1
    )
    async with world.running():
        await wait_started(world, alloc)
        assert commands == [["/reload", "now"]]
        world.catalog.put(color="red")
        # The second run fails, which fails the task.
        await world.servers.until(lambda: world.starts() == 2)
        assert "Template change script /reload exited with code 1" in event_messages(world, alloc)


async def test_changes_are_debounced_up_to_a_maximum() -> None:
    world = TemplateWorld()
    world.settings = TemplateSettings(wait=Wait(least_s=5.0, most_s=20.0))
    world.catalog.put(color="0")
    alloc = templated(template(COLOR, change_mode="noop"))
    async with world.running():
        await wait_started(world, alloc)
        for number in range(1, 4):
            world.catalog.put(color=str(number))
            await asyncio.sleep(3)
            assert await world.file(alloc, "local/out") == "0"
        await world.until_file(alloc, "local/out", "3")
        for number in range(10, 20):
            world.catalog.put(color=str(number))
            await asyncio.sleep(3)
        assert await world.file(alloc, "local/out") in {"15", "16", "17", "18"}


async def test_template_wait_is_clamped_to_the_operators_bounds() -> None:
    world = TemplateWorld()
    world.settings = TemplateSettings(bounds=Wait(least_s=2.0, most_s=10.0))
    world.catalog.put(color="blue")
    alloc = templated(
        template(COLOR, change_mode="noop", wait=WaitConfig(min=100 * SECOND, max=200 * SECOND))
    )
    async with world.running():
        await wait_started(world, alloc)
        world.catalog.put(color="red")
        await asyncio.sleep(9)
        assert await world.file(alloc, "local/out") == "blue"
        await asyncio.sleep(2)
        assert await world.file(alloc, "local/out") == "red"


async def test_a_template_with_once_is_not_rerendered() -> None:
    world = TemplateWorld()
    world.catalog.put(color="blue")
    alloc = templated(template(COLOR, once=True), template(COLOR, "local/b", change_mode="noop"))
    async with world.running():
        await wait_started(world, alloc)
        world.catalog.put(color="red")
        await world.until_file(alloc, "local/b", "red")
        assert (await world.file(alloc, "local/out"), world.starts()) == ("blue", 1)


async def test_variables_of_an_env_template_win_over_the_jobs_own() -> None:
    world = TemplateWorld()
    world.catalog.put(color="blue")
    text = f"# colors\nCOLOR={COLOR}\nQUOTED='a b' # c\n"
    alloc = templated(template(text, envvars=True), env={"COLOR": "green", "OWN": "1"})
    async with world.running():
        await wait_started(world, alloc)
        env = world.driver.configs[-1].env
        assert (env["COLOR"], env["QUOTED"], env["OWN"]) == ("blue", "a b", "1")
        world.catalog.put(color="red")
        await world.servers.until(lambda: world.starts() == 2)
        assert world.driver.configs[-1].env["COLOR"] == "red"


async def test_templates_with_the_same_permissions_share_a_watch() -> None:
    world = TemplateWorld()
    world.catalog.put(color="blue")
    allocs = [
        templated(template(COLOR, "a"), template(COLOR, "b"), number=number) for number in (1, 2, 3)
    ]
    async with world.running() as agent:
        for alloc in allocs:
            await wait_started(world, alloc)
        watches = agent._templates.watches
        assert (len(watches), world.catalog.waiting) == (1, 1)
        for alloc in allocs[:2]:
            world.servers.change(alloc.id, desired_status="stop")
        await world.servers.until(lambda: len(world.driver.live()) == 1)
        assert (len(watches), world.catalog.waiting) == (1, 1)
        world.servers.change(allocs[2].id, desired_status="stop")
        await world.servers.until(lambda: not world.driver.live())
        await world.servers.until(lambda: (len(watches), world.catalog.waiting) == (0, 0))
        assert agent._templates.seen == {}


async def test_other_jobs_have_a_watch_of_their_own() -> None:
    world = TemplateWorld()
    world.catalog.put(color="blue")
    other = msgspec.structs.replace(templated(template(COLOR), number=2), job_id="other")
    async with world.running() as agent:
        await wait_started(world, templated(template(COLOR)))
        await wait_started(world, other, reads=2)
        assert len(agent._templates.watches) == 2


async def test_tasks_keep_their_files_during_a_server_outage() -> None:
    world = TemplateWorld()
    world.catalog.put(color="blue")
    world.driver.script("task", Script(runs_s=100.0, exit_code=1), Script())
    alloc = templated(template(COLOR), attempts=3)
    async with world.running():
        await wait_started(world, alloc)
        world.servers.stop(False)
        await asyncio.sleep(90)
        assert (world.starts(), await world.file(alloc, "local/out")) == (1, "blue")
        # The task crashes and restarts with its existing files.
        await world.servers.until(lambda: world.starts() == 2, within_s=60)
        assert await world.file(alloc, "local/out") == "blue"
        world.catalog.put(color="red")
        world.servers.stop(True)
        await world.servers.until(lambda: world.starts() == 3)
        assert await world.file(alloc, "local/out") == "red"


@pytest.mark.parametrize("offline", [False, True])
async def test_a_new_agent_does_not_restart_tasks_with_unchanged_inputs(offline: bool) -> None:
    world = TemplateWorld()
    world.catalog.put(color="blue")
    text = COLOR + '{{ timestamp }}{{ sprig_randInt 1 99999 }}{{ env "FROM_HOOK" }}'
    alloc = templated(template(text))
    async with world.running():
        await wait_started(world, alloc)
        written = await world.file(alloc, "local/out")
    world.servers.stop(not offline)
    async with world.running():
        await asyncio.sleep(100)
        assert (world.starts(), await world.file(alloc, "local/out")) == (1, written)


async def test_a_new_agent_restarts_a_task_whose_input_changed() -> None:
    world = TemplateWorld()
    world.catalog.put(color="blue", other="1")
    restarted, signaled = (
        templated(template(COLOR), number=1),
        templated(template(COLOR, change_mode="signal", change_signal="SIGHUP"), number=2),
    )
    async with world.running():
        await wait_started(world, restarted)
        await wait_started(world, signaled)
    world.catalog.put(color="red")
    async with world.running():
        await world.servers.until(lambda: world.starts() == 3)
        await world.servers.until(lambda: any(p.signals for p in world.driver.running()))
        await asyncio.sleep(30)
        assert world.starts() == 3
        assert sorted(p.signals for p in world.driver.running()) == [[], ["SIGHUP"]]


async def test_a_pending_notification_survives_an_agent_crash() -> None:
    world = TemplateWorld()
    world.catalog.put(color="blue")
    alloc = templated(template(COLOR, splay=1000 * SECOND))
    async with world.running():
        await wait_started(world, alloc)
        world.catalog.put(color="red")
        await world.until_file(alloc, "local/out", "red")
        assert world.starts() == 1
    async with world.running():
        await world.servers.until(lambda: world.starts() == 2, within_s=1100)


async def test_deleting_a_variable_leaves_the_file_and_task_unchanged() -> None:
    world = TemplateWorld()
    world.catalog.put(color="blue")
    alloc = templated(template(COLOR))
    async with world.running():
        await wait_started(world, alloc)
        world.catalog.drop()
        stays = "Template 'local/out' was not updated: missing nomadVar nomad/jobs/web@default"
        await world.servers.until(lambda: stays in event_messages(world, alloc))
        assert (world.starts(), await world.file(alloc, "local/out")) == (1, "blue")
        world.catalog.put(color="red")
        await world.servers.until(lambda: world.starts() == 2)


async def test_services_are_rendered_as_they_come_and_go() -> None:
    world = TemplateWorld()
    world.catalog.list_service("db", "10.0.0.1")
    text = '{{ range nomadService "db" }}{{ .Address }}:{{ .Port }} {{ end }}'
    alloc = templated(template(text, change_mode="noop"))
    async with world.running():
        await wait_started(world, alloc)
        assert await world.file(alloc, "local/out") == "10.0.0.1:80 "
        world.catalog.list_service("db", "10.0.0.1", "10.0.0.2")
        await world.until_file(alloc, "local/out", "10.0.0.1:80 10.0.0.2:80 ")


@pytest.mark.parametrize(
    ("location", "written"),
    [
        ("local/../secrets/x", ("task", "secrets/x")),
        ("/local/x", ("task", "local/x")),
        ("${NOMAD_TASK_DIR}/x", ("task", "local/x")),
        ("${NOMAD_ALLOC_DIR}/data/x", ("alloc", "data/x")),
        ("../alloc/x", ("alloc", "x")),
        ("../../other/x", None),
        ("../sibling/local/x", None),
        ("${NOMAD_META_up}/x", None),
        ("local/..", None),
    ],
)
async def test_destinations_stay_inside_the_tasks_directories(
    location: str, written: tuple[str, str] | None
) -> None:
    world = TemplateWorld()
    alloc = templated(template("text", location), meta={"up": "../.."})
    async with world.running():
        world.servers.want(alloc)
        if written is None:
            await world.servers.until(lambda: world.servers.status(alloc.id) == "failed")
            assert any(
                "outside the task's directories" in message
                for message in event_messages(world, alloc)
            )
            assert world.starts() == 0
        else:
            await world.servers.until(lambda: world.starts() == 1)
            assert await world.file(alloc, written[1], written[0]) == "text"


async def test_a_render_error_fails_the_task_without_leaking_secrets() -> None:
    world = TemplateWorld()
    world.catalog.put(password="hunter2")
    alloc = templated(
        template('{{ (nomadVar "nomad/jobs/web").password | trimPrefix "h" | parseInt }}')
    )
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "failed")
    assert "Setup Failure" in kinds(world.servers.reported[alloc.id])
    report = repr(world.servers.reported[alloc.id])
    assert (
        "template 'local/out' cannot be rendered: line 1, column 5: parseInt: invalid syntax in [redacted]"
        in "".join(event_messages(world, alloc))
    )
    assert "unter2" not in report


async def test_the_text_may_come_from_a_file_of_the_allocation() -> None:
    world = TemplateWorld()
    alloc = templated(
        msgspec.structs.replace(template(""), embedded_tmpl=None, source_path="local/in.tpl")
    )
    await world.directories.write(
        alloc.id, "task", "local/in.tpl", b"{{ add 1 2 }}", mode=0o600, user=""
    )
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.starts() == 1)
        assert await world.file(alloc, "local/out") == "3"


async def test_a_template_can_read_what_another_one_of_the_task_has_written() -> None:
    world = TemplateWorld()
    alloc = templated(template('{{ file "local/a" | toUpper }}'), template("text", "local/a"))
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.starts() == 1)
        assert await world.file(alloc, "local/out") == "TEXT"
        await asyncio.sleep(30)
        assert world.starts() == 1


async def test_a_task_that_waits_for_an_input_can_be_stopped() -> None:
    world = TemplateWorld()
    alloc = templated(template(COLOR))
    async with world.running() as agent:
        world.servers.want(alloc)
        await world.servers.until(lambda: world.catalog.waiting == 1)
        world.servers.change(alloc.id, desired_status="stop")
        await world.servers.until(lambda: world.servers.status(alloc.id) in ("complete", "failed"))
        await world.servers.until(lambda: len(agent._templates.watches) == 0)
        assert world.starts() == 0


async def test_changes_of_other_services_lead_to_few_reads() -> None:
    world = TemplateWorld()
    world.catalog.list_service("db", "10.0.0.1")
    alloc = templated(template('{{ range nomadService "db" }}{{ .Address }}{{ end }}'))
    async with world.running():
        await wait_started(world, alloc)
        before = len(world.catalog.reads)
        for _ in range(500):
            world.catalog.put("other")
            await asyncio.sleep(0.2)
        assert len(world.catalog.reads) - before < 20
        world.catalog.list_service("db", "10.0.0.2")
        await world.servers.until(lambda: world.starts() == 2, within_s=15)


async def test_deploy_mode_reports_a_change_once_and_keeps_the_file() -> None:
    world = TemplateWorld()
    world.catalog.put(color="blue")
    alloc = templated(template(COLOR, change_mode="deploy"))
    async with world.running():
        await wait_started(world, alloc)
        world.catalog.put(color="red")
        await world.servers.until(lambda: outdated_since(world.servers.reported[alloc.id]) == 0)
        world.catalog.put(color="red", other="1")
        world.catalog.stop(up=False)
        await asyncio.sleep(60)
        world.catalog.stop(up=True)
        await asyncio.sleep(60)
        assert await world.file(alloc, "local/out") == "blue"
        assert world.starts() == 1
        assert kinds(world.servers.reported[alloc.id]).count(KIND) == 1
        world.catalog.put(color="green")
        await world.servers.until(
            lambda: kinds(world.servers.reported[alloc.id]).count(KIND) == 2, within_s=60
        )


async def test_inputs_that_change_with_each_deployment_cannot_trigger_one() -> None:
    world = TemplateWorld()
    world.catalog.list_service("db", "10.0.0.1")
    alloc = templated(
        template('{{ range nomadService "db" }}{{ .Address }}{{ end }}', change_mode="deploy")
    )
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "failed", within_s=60)
        assert "can only read variables" in " ".join(event_messages(world, alloc))


@pytest.mark.parametrize(("delay_s", "reported"), [(10, False), (45, True)])
async def test_a_slow_read_is_not_reported_as_a_missing_variable(monkeypatch, delay_s, reported):
    world = TemplateWorld()
    world.catalog.put(color="blue")
    call = world.catalog.call

    async def slow_call(method, request, **options):
        if method.name == variables.GET.name:
            await asyncio.sleep(delay_s)
        return await call(method, request, **options)

    monkeypatch.setattr(world.catalog, "call", slow_call)
    alloc = templated(template(COLOR))
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.starts() == 1, within_s=120)
        await asyncio.sleep(5)
        assert (
            any("Templates are waiting" in message for message in event_messages(world, alloc))
            == reported
        )


async def test_a_second_instance_does_not_wait_for_a_variable_that_the_node_has_read():
    world = TemplateWorld()
    world.catalog.put(color="blue")
    first, second = (templated(template(COLOR), number=number) for number in (1, 2))
    async with world.running():
        await wait_started(world, first)
        world.servers.want(second)
        await world.servers.until(lambda: world.starts() == 2, within_s=2)
        await asyncio.sleep(5)
        assert not any(
            "Templates are waiting" in message for message in event_messages(world, second)
        )


async def test_a_change_that_arrives_during_a_render_is_not_lost(monkeypatch) -> None:
    world = TemplateWorld()
    world.catalog.put(color="blue")
    alloc = templated(template(COLOR, change_mode="noop"))
    async with world.running() as agent:
        await wait_started(world, alloc)
        renderer = agent._templates.renderer
        render = renderer.render

        async def slow_render(request):
            result = await render(request)
            if result.output == b"red":
                world.catalog.put(color="green")
                await asyncio.sleep(5)
            return result

        monkeypatch.setattr(renderer, "render", slow_render)
        world.catalog.put(color="red")
        await world.until_file(alloc, "local/out", "green")
