"""The shared ways to run a program and to back off."""

import asyncio

import pytest

from nomadpy.demo.leftovers import is_alive
from nomadpy.runtime import programs
from nomadpy.runtime.backoff import Backoff, doubled
from tests.support.waiting import until, wait


@pytest.mark.parametrize(
    ("command", "timeout_s", "message"),
    [
        (["sh", "-c", r"printf 'bad \377' >&2; exit 1"], 60, "failed: bad \ufffd"),
        (["/bin/false"], 60, "`false` failed: exit code 1"),
        (["/no/such/program"], 60, "No such file or directory"),
        (["sleep", "60"], 0.01, "`sleep 60` timed out after 0.01 s"),
    ],
)
def test_every_failure_is_the_callers_error_with_its_cause(command, timeout_s, message):
    with pytest.raises(LookupError, match=message):
        programs.run(command, timeout_s, LookupError)


@pytest.mark.real_time
@pytest.mark.parametrize("loop_turns", [2, 100], ids=["starting", "running"])
async def test_cancellation_kills_a_program_and_its_children(tmp_path, loop_turns):
    command = ["sh", "-c", "sleep 600 & echo $$ $! >new; mv new pids; wait"]
    async with asyncio.TaskGroup() as group:
        task = group.create_task(
            programs.run_async(command, None, cwd=tmp_path, start_new_session=True)
        )
        for _ in range(loop_turns):
            await asyncio.sleep(0)
        wait((tmp_path / "pids").exists, "the program, while the event loop is blocked")
        pids = list(map(int, (tmp_path / "pids").read_text().split()))
        assert all(map(is_alive, pids))
        task.cancel()
        await until(lambda: not any(map(is_alive, pids)))


def test_delays_double_up_to_the_limit_however_often_a_call_fails():
    backoff = Backoff(first_s=1, most_s=5)
    assert [backoff.next_s() for _ in range(5)] == [1, 2, 4, 5, 5]
    assert doubled(0.1, 5, times=10**6) == 5
