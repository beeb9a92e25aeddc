"""A node pool's script as a real process. The manual's tests run the example, which starts and stops an agent."""

import asyncio
import contextlib

import psutil
import pytest

from nomadpy.server.scaling.autoscaling.node_script import run_script

pytestmark = pytest.mark.real_time


@pytest.mark.parametrize(
    ("text", "mode", "failure"),
    [
        (b"#!/bin/sh\nhead -c 300000 /dev/urandom >&2; exit $CODE\n", 0o700, "code 3"),
        (b"#!/bin/sh\r\ntrue\r\n", 0o700, "Windows line endings"),
        (b"#!/bin/sh\n", 0o600, "Permission denied"),
    ],
)
async def test_a_failure_names_its_cause(tmp_path, text, mode, failure):
    script = tmp_path / "scale nodes"
    script.write_bytes(text)
    script.chmod(mode)
    assert failure in await run_script([str(script)], {"CODE": "3"}, 60)


async def test_script_is_killed_on_timeout():
    assert "timed out after 0.1s" in await run_script(["/bin/sleep", "100"], {}, 0.1)


async def test_children_of_a_successful_script_keep_running(tmp_path):
    file = tmp_path / "pid"
    assert await run_script(["/bin/sh", "-c", f"sleep 100 & echo $! > {file}"], {}, 60) == ""
    child = psutil.Process(int(file.read_text()))
    assert child.status() != psutil.STATUS_ZOMBIE
    child.kill()


async def test_losing_leadership_kills_the_script_and_its_children(tmp_path):
    file = tmp_path / "pid"
    file.touch()
    async with asyncio.timeout(60), asyncio.TaskGroup() as tasks:
        call = tasks.create_task(
            run_script(["/bin/sh", "-c", f"sleep 100 & echo $! > {file}; wait"], {}, 100)
        )
        while not file.read_text():
            await asyncio.sleep(0.02)
        child = psutil.Process(int(file.read_text()))
        call.cancel()
        with contextlib.suppress(psutil.NoSuchProcess):
            while child.status() != psutil.STATUS_ZOMBIE:
                await asyncio.sleep(0.02)
    assert call.cancelled()
