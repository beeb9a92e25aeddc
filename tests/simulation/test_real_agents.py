"""Real agents under faults, on virtual time: exactly the desired tasks run, once each, and nothing leaks.

tests/support/selection.py chooses the seeds. Replay a failure with `./run sim --agents real --seeds SEED --log debug`,
and add its seed to FAILED once it is fixed.
"""

import functools
from collections.abc import Callable
from typing import Any

import pytest

from nomadpy.agent.hooks.executor import HookWalk
from nomadpy.agent.runner import events
from nomadpy.agent.runner.alloc_runner import AllocRunner
from nomadpy.agent.runner.task_machine import Phase, TaskMachine
from nomadpy.agent.runner.task_runner import TaskRunner
from nomadpy.simulator.cluster import SimServer
from nomadpy.simulator.scenario import run_seed
from tests.support import selection
from tests.support.simulation.seed_pool import run_seeds

FAILED: tuple[int, ...] = (4, 5, 8, 17, 48, 72, 86, 177, 560, 466807)
SEEDS = selection.seeds(200 if selection.LONG else 1, failed=FAILED)
run_real = functools.partial(run_seed, real_agents=True)


@pytest.mark.slow
@pytest.mark.seeded
def test_tasks_run_once_where_servers_want_them_and_leave_nothing_behind() -> None:
    verdicts = run_seeds(run_real, SEEDS)
    bad = [f"seed {v.seed}: {v.violation} (faults: {v.faults})" for v in verdicts if v.violation]
    assert not bad, "\n".join(bad)
    assert sum(v.acknowledged for v in verdicts) > 15 * len(SEEDS)


def test_same_seed_with_real_agents_produces_the_same_run() -> None:
    def history() -> tuple[list[Any], object]:
        seen: list[Any] = []

        def record(server: SimServer) -> None:
            assert server.process is not None
            server.process.store.subscribe(
                lambda changes: seen.append(
                    (server.name, changes.index, [(c.table, str(c.after)) for c in changes.changes])
                )
            )

        verdict = run_real(3, trouble_s=8.0, wire=record)
        return seen, verdict

    first, second = history(), history()
    assert first == second
    assert len(first[0]) > 100


def _noop(*_: Any, **__: Any) -> None:
    return


async def _async_noop(*_: Any, **__: Any) -> None:
    return


def _forgets_running_tasks(monkeypatch: pytest.MonkeyPatch) -> None:
    begin = TaskMachine.begin

    def broken(machine: TaskMachine) -> Any:
        if machine.phase is Phase.RECOVERING:
            machine.phase = Phase.WAITING
        return begin(machine)

    monkeypatch.setattr(TaskMachine, "begin", broken)


def _never_undoes_hooks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(HookWalk, "stop", _async_noop)
    monkeypatch.setattr(HookWalk, "stop_rest", _async_noop)


def _keeps_exited_tasks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(TaskRunner, "_destroy", _async_noop)


def _does_not_stop(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(AllocRunner, "_apply_desired_status", _noop)


def _reports_wrong_exit_codes(monkeypatch: pytest.MonkeyPatch) -> None:
    terminated = events.terminated

    def broken(now_ns: int, result: Any) -> Any:
        return terminated(now_ns, type(result)(exit_code=result.exit_code + 1))

    monkeypatch.setattr(events, "terminated", broken)


@pytest.mark.slow
@pytest.mark.rotating(5)
@pytest.mark.parametrize(
    ("break_it", "message", "seed"),
    [
        (_forgets_running_tasks, "while it runs", 1),
        (_never_undoes_hooks, "side effects of hooks", 1),
        (_keeps_exited_tasks, "has tasks of", 1),
        (_does_not_stop, "runs on a connected node", 2),
        (_reports_wrong_exit_codes, "servers show", 1),
    ],
)
def test_control_an_agent_with_one_rule_broken_is_caught(
    break_it: Callable[[pytest.MonkeyPatch], None],
    message: str,
    seed: int,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    break_it(monkeypatch)
    violation = run_real(seed, trouble_s=15.0).violation
    assert message in violation
