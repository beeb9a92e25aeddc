"""Valid and invalid example histories for the task checkers. Times are in milliseconds."""

from typing import Any

import msgspec
import pytest
from jepsen_style.checkers import deployments
from jepsen_style.checkers.capacity import Has, State, Takes, check_capacity
from jepsen_style.checkers.leaks import Remains, check_leaks
from jepsen_style.checkers.placement import Look, Row, check_placement, possible_counts
from jepsen_style.checkers.task_survival import LAST, End, check_survive

from nomadpy.faults.history import NEMESIS, History, Op
from nomadpy.faults.task_processes import Live
from tests.support.faults.histories import call, history

Ops = list[Op]

READY = {"n1": "ready", "n2": "ready"}
DOWN = {"n1": "ready", "n2": "down"}


def row(alloc: str, *, name: str = "j-a.g[0]", node: str = "n1", desired: str = "run", client: str = "running") -> Row:  # fmt: skip
    return Row(id=alloc, name=name, job="j-a", node=node, desired=desired, client=client)


def live(alloc: str, pid: int, *, name: str = "j-a.g[0]", started: int = 1) -> Live:
    return Live(alloc=alloc, name=name, job="j-a", task="task", pid=pid, started=started)


def observe(at: int, rows: list[Row], processes: list[Live], nodes: dict[str, str] = READY, f: str = "look", **kwargs: Any) -> Ops:  # fmt: skip
    value = Look(nodes=nodes, allocs=rows, live=processes, **kwargs)
    return call(0, at, at + 10, f, got=msgspec.to_builtins(value))


def run(at: int, count: int, outcome: str = "ok") -> Ops:
    return call(1, at, at + 10, "run", outcome, key="a", value={"count": count})


def settle(at: int, rows: list[Row], processes: list[Live], counts: dict[str, int]) -> Ops:
    return observe(at, rows, processes, f="settle", counts=counts, seconds=1.0)


ONE_TASK = (row("x"), live("x", 100))
END = settle(60_000, [ONE_TASK[0]], [ONE_TASK[1]], {"j-a": 1})
REPLACED = settle(60_000, [row("z")], [live("z", 300)], {"j-a": 1})


def test_tasks_that_run_once_and_to_the_end_are_valid() -> None:
    result = check_placement(history(run(0, 1), observe(1_000, [ONE_TASK[0]], [ONE_TASK[1]]), END))
    assert result.valid is True, result


def test_verdict_is_unknown_without_a_final_state() -> None:
    assert (
        check_placement(history(run(0, 1), observe(1_000, [ONE_TASK[0]], [ONE_TASK[1]]))).valid
        is None
    )


def test_duplicate_allocation_name_is_invalid_while_both_nodes_are_up() -> None:
    rows = [row("x"), row("y", node="n2", client="pending")]
    result = check_placement(history(run(0, 1), observe(1_000, rows, []), END))
    assert result.valid is False
    assert "placed twice" in result.summary
    # A lost or stopping allocation is not a duplicate.
    for other in (
        row("y", node="n2", desired="stop"),
        row("y", node="n2", client="lost"),
    ):
        assert check_placement(history(run(0, 1), observe(1_000, [rows[0], other], []), END)).valid
    assert check_placement(history(run(0, 1), observe(1_000, rows, [], nodes=DOWN), END)).valid


def test_a_name_that_runs_twice_is_invalid_unless_one_was_told_to_stop() -> None:
    processes = [live("x", 100), live("y", 200)]
    before = observe(1_000, [row("x")], processes)
    both = [row("x"), row("y", node="n2")]
    assert "twice" in check_placement(history(before, observe(1_500, both, processes), END)).summary
    stopping = [row("x"), row("y", node="n2", desired="stop")]
    assert check_placement(
        history(run(0, 1), before, observe(1_500, stopping, processes), END)
    ).valid


def test_two_processes_of_one_task_are_invalid_unless_one_replaces_the_other() -> None:
    twins = [live("x", 100), live("x", 101, started=2)]
    first = observe(1_000, [row("x")], twins)
    result = check_placement(history(run(0, 1), first, observe(1_500, [row("x")], twins), END))
    assert "two processes" in result.summary
    replaced = observe(1_500, [row("x")], twins[1:])
    assert check_placement(history(run(0, 1), first, replaced, END)).valid


@pytest.mark.parametrize(
    ("rows", "nodes", "valid"),
    [
        ([row("x", desired="stop")], READY, False),
        ([], READY, False),
        ([row("x")], READY, True),
        # Its agent has not been notified.
        ([row("x", node="n2", desired="stop")], DOWN, True),
    ],
)
def test_task_must_exit_once_its_agent_is_notified(
    rows: list[Row], nodes: dict[str, str], valid: bool
) -> None:
    seen = [observe(at, rows, [live("x", 100)], nodes) for at in range(1_000, 26_000, 1_000)]
    result = check_placement(history(run(0, 1), *seen, REPLACED))
    assert result.valid is valid, result
    if not valid:
        assert "kept running" in result.summary


def test_unobserved_time_does_not_count_against_an_agent() -> None:
    stopped = [row("x", desired="stop")]
    seen = [observe(at, stopped, [live("x", 100)]) for at in (1_000, 2_000, 22_000, 23_000)]
    assert check_placement(history(run(0, 1), *seen, REPLACED)).valid


@pytest.mark.parametrize(
    ("calls", "counts"),
    [
        ((run(0, 2),), {2}),
        ((run(0, 2), run(20, 3, "fail")), {2}),
        ((run(0, 2), run(20, 3, "info")), {2, 3}),
        ((run(0, 2, "info"), run(20, 1)), {1, 2}),
        ((run(0, 2), call(1, 20, 30, "purge", key="a")), {0}),
    ],
)
def test_allowed_counts_follow_from_acknowledged_writes(
    calls: tuple[Ops, ...], counts: set[int]
) -> None:
    assert possible_counts(history(*calls).calls()) == counts


@pytest.mark.parametrize(
    ("end", "reason"),
    [
        (settle(60_000, [], [], {}), "has a count of 0"),
        (settle(60_000, [row("x", client="pending")], [], {"j-a": 1}), "0 of 1 tasks"),
        (settle(60_000, [row("x"), row("y")], [live("x", 1), live("y", 2)], {"j-a": 1}), ""),
        (settle(60_000, [row("x", desired="stop")], [live("x", 1)], {"j-a": 1}), "1 of 1 tasks"),
    ],
)
def test_acknowledged_jobs_must_be_running_at_the_end(end: Ops, reason: str) -> None:
    result = check_placement(history(run(0, 1), observe(1_000, [ONE_TASK[0]], [ONE_TASK[1]]), end))
    assert result.valid is False
    assert reason in result.summary


# -- capacity ---------------------------------------------------------------------------------------------------

NODE = {"n1": Has(cpu=1_000, memory_mb=500)}


def usage(alloc: str, cpu: int = 400, memory: int = 100, ports: tuple[str, ...] = ()) -> Takes:
    return Takes(id=alloc, name=alloc, node="n1", cpu=cpu, memory_mb=memory, ports=list(ports))


def state(*allocs: Takes, nodes: dict[str, Has] = NODE) -> History:
    value = State(index=7, nodes=nodes, allocs=list(allocs))
    return history(call(0, 0, 10, "look", got=msgspec.to_builtins(value)))


def test_full_node_is_valid() -> None:
    result = check_capacity(state(usage("a"), usage("b", 600, 400)))
    assert result.valid is True
    assert result.facts["fullest_percent"] == 100
    assert check_capacity(state()).valid is None


@pytest.mark.parametrize(
    ("allocs", "reason"),
    [
        ((usage("a"), usage("b", 601)), "1001 of 1000 MHz"),
        ((usage("a"), usage("b", 1, 401)), "501 of 500 MiB"),
        ((usage("a", ports=("ip:80",)), usage("b", ports=("ip:80",))), "assigned twice"),
    ],
)
def test_overcommitted_node_is_invalid(allocs: tuple[Takes, ...], reason: str) -> None:
    result = check_capacity(state(*allocs))
    assert result.valid is False
    assert reason in result.summary
    assert "index 7" in result.summary


def test_same_port_on_two_addresses_does_not_collide() -> None:
    assert check_capacity(state(usage("a", ports=("x:80",)), usage("b", ports=("y:80",)))).valid


def test_allocations_on_an_unknown_node_are_invalid() -> None:
    assert check_capacity(state(usage("a"), nodes={})).valid is False


# -- tasks that survive -----------------------------------------------------------------------------------------

LINES = ["1", "2", "3"]


def job(key: str, ticks: int, code: int = 0) -> Ops:
    return call(ord(key), 0, 10, "run", key=key, value={"ticks": ticks, "code": code})


def end(key: str, **fields: Any) -> Ops:
    known = {"alloc": key, "allocs": 1, "client": "complete", "exit_code": 0, "restarts": 0}
    value = End(**{**known, "lines": [*LINES, LAST], **fields})
    return call(1_000 + ord(key), 50_000, 50_010, "end", key=key, got=msgspec.to_builtins(value))


def still_running(**fields: Any) -> Ops:
    return end("t", **{"client": "running", "exit_code": None, "lines": LINES, **fields})


def observe_running(at: int, pid: int = 100) -> Ops:
    return observe(at, [row("t")], [live("t", pid)])


VALID_HISTORY = (job("t", 0), job("e", 3, 7), observe_running(1_000), observe_running(40_000))


def test_surviving_and_completed_tasks_are_valid() -> None:
    result = check_survive(
        history(*VALID_HISTORY, still_running(), end("e", client="failed", exit_code=7))
    )
    assert result.valid is True, result
    assert check_survive(history(*VALID_HISTORY, still_running())).valid is None


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"exit_code": 0}, "exited with 7, but the servers report 0"),
        ({"exit_code": None}, "exited with 7, but the servers report None"),
        ({"client": "running"}, "should have exited"),
        ({"lines": [*LINES[:2], LAST]}, "line 3 of its log"),
        ({"lines": ["1", "2", "2", "3", LAST]}, "line 3 of its log"),
        ({"lines": LINES}, "has 3 lines, expected 4"),
        ({"restarts": 1}, "restarted"),
        ({"allocs": 2}, "2 allocations"),
    ],
)
def test_lost_exit_is_invalid(fields: dict[str, Any], reason: str) -> None:
    known = {"client": "failed", "exit_code": 7, **fields}
    result = check_survive(history(*VALID_HISTORY, still_running(), end("e", **known)))
    assert result.valid is False
    assert reason in result.summary


def test_start_failure_during_a_daemon_fault_is_valid_unless_the_task_ran() -> None:
    unstarted = end("e", client="failed", exit_code=None, lines=[], refused=True)
    assert check_survive(history(*VALID_HISTORY, still_running(), unstarted)).valid is True
    observation = observe(30_000, [row("e")], [live("e", 7)])
    assert (
        check_survive(history(*VALID_HISTORY, observation, still_running(), unstarted)).valid
        is False
    )


@pytest.mark.parametrize(
    ("begins", "ends", "lines", "valid"),
    [
        (20_000, 25_000, LINES, True),  # exited while its daemon was down
        (20_000, 25_000, ["1", "3"], False),  # only a prefix may remain
        (33_000, 36_000, LINES, False),  # exited earlier
        (5_000, 8_000, LINES, False),  # kept running
    ],
)
def test_log_may_be_truncated_only_if_the_task_exited_while_its_daemon_was_down(
    begins: int, ends: int, lines: list[str], valid: bool
) -> None:
    observations = (
        observe(10_000, [row("e")], [live("e", 7), live("t", 100)]),
        observe(15_000, [row("e")], [live("e", 7), live("t", 100)]),
        observe(30_000, [row("e")], [live("t", 100)]),
    )
    fault_ops = [
        Op(time=at * 1_000_000, type="info", process=NEMESIS, f=f, key="docker-kill-daemon")
        for f, at in (("start", begins), ("stop", ends))
    ]
    finished = end("e", client="failed", exit_code=7, lines=lines)
    result = check_survive(
        history(*VALID_HISTORY, *observations, fault_ops, still_running(), finished)
    )
    assert result.valid is valid, result


def test_a_task_in_a_new_process_is_invalid() -> None:
    restarted = (*VALID_HISTORY, observe_running(45_000, 101))
    result = check_survive(
        history(*restarted, still_running(), end("e", client="failed", exit_code=7))
    )
    assert "restarted in a new process" in result.summary


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"client": "failed", "exit_code": 1}, "should be running"),
        ({"lines": []}, "empty"),
        ({"lines": ["1", "3"]}, "line 2 of its log"),
        ({"alloc": "u"}, "is not running"),
    ],
)
def test_long_running_task_that_exited_is_invalid(fields: dict[str, Any], reason: str) -> None:
    finished = end("e", client="failed", exit_code=7)
    result = check_survive(history(*VALID_HISTORY, still_running(**fields), finished))
    assert result.valid is False
    assert reason in result.summary


def test_tasks_on_a_down_node_may_be_replaced() -> None:
    node_down = observe(20_000, [row("t")], [live("t", 100)], nodes={"n1": "down", "n2": "ready"})
    finished = end("e", client="failed", exit_code=7)
    assert (
        check_survive(history(*VALID_HISTORY, node_down, still_running(allocs=2), finished)).valid
        is True
    )


# -- leaks ------------------------------------------------------------------------------------------------------


def leftovers(process: int, at: int, f: str, **fields: Any) -> Ops:
    return call(process, at, at + 10, f, got=msgspec.to_builtins(Remains(**fields)))


def drained(**fields: Any) -> History:
    before = leftovers(0, 0, "measure", files={"agent-1": 20})
    done = leftovers(9, 60_000, "drain", seconds=2.0, **{"files": {"agent-1": 22}, **fields})
    return history(before, run(100, 1), done)


def test_no_leaks_is_valid() -> None:
    assert check_leaks(drained()).valid is True
    assert check_leaks(history(run(100, 1))).valid is None


@pytest.mark.parametrize(
    "fields",
    [
        {"processes": ["7: sleep"]},
        {"directories": ["agent-1: x"]},
        {"mounts": ["/m"]},
        {"groups": ["/g"]},
        {"namespaces": ["/n"]},
        {"interfaces": ["veth1"]},
        {"rules": ["-A FORWARD"]},
        {"allocations": ["x"]},
        {"files": {"agent-1": 40}},
    ],
)
def test_any_leak_is_invalid_and_reported(fields: dict[str, Any]) -> None:
    result = check_leaks(drained(**fields))
    assert result.valid is False
    assert len(result.offending) == 1


def test_many_leaks_of_one_kind_hide_no_other_kind() -> None:
    result = check_leaks(drained(processes=[f"{n}: sleep" for n in range(100)], namespaces=["/n"]))
    assert result.summary.startswith("101 resources")
    assert "network namespaces: /n" in result.offending


# -- deployments ------------------------------------------------------------------------------------------------


def version(at: int, number: int, *, good: bool = True, phase: str = "safety") -> Ops:
    return call(1, at, at + 10, "run", key="d", value={"good": good}, version=number, phase=phase)


def observe_deployments(
    at: int, *rows: tuple[str, int, str], f: str = "look", process: int = 0
) -> Ops:
    deployment_rows = [deployments.Row(id=i, job="d", version=v, status=s) for i, v, s in rows]
    value = deployments.Deployments(rows=deployment_rows, seconds=3.0)
    return call(process, at, at + 10, f, got=msgspec.to_builtins(value))


def check(*parts: Ops) -> Any:
    return deployments.check_deployments(history(*parts))


def test_deployments_with_the_expected_outcome_are_valid() -> None:
    result = check(
        version(0, 5),
        observe_deployments(100, ("x", 5, "running")),
        observe_deployments(200, ("x", 5, "successful")),
        version(300, 8, good=False),
        observe_deployments(9_000, ("x", 5, "successful"), ("y", 8, "failed"), f="settle"),
    )
    assert result.valid is True, result
    assert check(version(0, 5), observe_deployments(100, ("x", 5, "running"))).valid is None


@pytest.mark.parametrize(
    ("parts", "reason"),
    [
        (
            (observe_deployments(9_000, ("x", 5, "running"), f="settle"),),
            "is still running 3 s after",
        ),
        (
            (
                observe_deployments(100, ("x", 5, "failed")),
                observe_deployments(200, ("x", 5, "running")),
            ),
            "finished deployment changed",
        ),
        (
            (
                observe_deployments(100, ("x", 5, "failed")),
                observe_deployments(100, ("x", 5, "successful"), process=3),
            ),
            "changed",
        ),
        (
            (version(50, 6, good=False), observe_deployments(100, ("x", 6, "successful"))),
            "broken version",
        ),
        (
            (
                version(50, 6, phase="liveness"),
                observe_deployments(9_000, ("x", 6, "failed"), f="settle"),
            ),
            "without a fault",
        ),
    ],
)
def test_a_deployment_that_ends_wrongly_or_not_at_all_is_invalid(
    parts: tuple[Ops, ...], reason: str
) -> None:
    result = check(version(0, 5), *parts)
    assert result.valid is False
    assert reason in result.summary


def test_concurrent_reads_may_see_a_deployment_before_and_after_it_ends() -> None:
    both = (
        observe_deployments(100, ("x", 5, "successful")),
        observe_deployments(105, ("x", 5, "running"), process=3),
    )
    last = observe_deployments(9_000, ("x", 5, "successful"), f="settle")
    assert check(version(0, 5), *both, last).valid is True
