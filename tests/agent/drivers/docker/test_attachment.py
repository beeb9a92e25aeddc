"""A task with `attach = true` runs only while its session is connected."""

import asyncio

import pytest

from nomadpy.agent.drivers.base import DriverError, ExecInput
from nomadpy.models.allocations.attach import ATTACH_COMMAND
from tests.support.agent.container_tasks import make_driver, make_task

pytestmark = pytest.mark.real_time


@pytest.fixture
def driver(docker_host):
    return make_driver(docker_host)


def attached(root, script):
    return make_task(root, script, more={"attach": True, "interactive": True, "init": True})


def session(driver, task):
    async def inputs():
        yield ExecInput(data=b"hello", closed=True)
        await asyncio.Event().wait()

    return driver.exec(task.id, ATTACH_COMMAND, tty=False, inputs=inputs())


async def test_the_only_session_gets_all_output_and_the_exit_code(driver, tmp_path):
    task = attached(tmp_path, "echo first; cat; exit 3")
    await driver.start(task)
    await driver.stats(task.id)
    *output, last = [event async for event in session(driver, task)]
    assert b"".join(event.data for event in output) == b"first\nhello"
    assert last.exit_code == (await driver.wait(task.id)).exit_code == 3
    with pytest.raises(DriverError, match="no longer waiting"):
        await anext(session(driver, task))
    await driver.destroy(task.id)
    await driver.close()


async def test_the_command_never_runs_without_a_session(driver, tmp_path, monkeypatch):
    monkeypatch.setattr("nomadpy.agent.drivers.docker.attachment.ATTACH_TIMEOUT_S", 0.1)
    task = attached(tmp_path, "true")
    container = (await driver.start(task)).handle.state["container_id"]
    assert "did not run" in (await driver.wait(task.id)).error
    assert (await driver._engine.inspect(container))["State"]["Status"] == "created"
    await driver.destroy(task.id)
    await driver.close()


@pytest.mark.parametrize("cause", ["session closed", "agent restarted"])
async def test_a_container_that_loses_its_session_is_stopped(driver, tmp_path, cause):
    task = attached(tmp_path, "echo up; exec sleep 3600")
    handle = (await driver.start(task)).handle
    events = session(driver, task)
    assert (await anext(events)).data == b"up\n"
    await events.aclose()
    if cause == "agent restarted":
        await driver.recover(handle, task)
    assert cause in (await driver.wait(task.id)).error
    assert not (await driver._engine.inspect(handle.state["container_id"]))["State"]["Running"]
    await driver.destroy(task.id)
    await driver.close()
