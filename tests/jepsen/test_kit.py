"""The kit's schedules, grudges, fault injection, fixtures and history files."""

import itertools
import os
from pathlib import Path
from typing import ClassVar

import pytest
from hypothesis import given
from hypothesis import strategies as st
from jepsen_style import generator
from jepsen_style.checkers.fault_effects import UNVERIFIED, check_fault_effects, meets
from jepsen_style.checkers.logs import check_logs
from jepsen_style.cluster import OwnCluster
from jepsen_style.fixtures import release
from jepsen_style.fixtures.base import Fixture
from jepsen_style.fixtures.registry import FIXTURES, all_missing, fixtures_for
from jepsen_style.nemesis.base import Nemesis, VerificationError
from jepsen_style.nemesis.combined import Strikes
from jepsen_style.nemesis.partition import GRUDGES
from jepsen_style.nemesis.registry import NEMESES, conflict, expand, family_of
from jepsen_style.reports.analysis import judge
from jepsen_style.runner import Options, Run, steps_of

from nomadpy.faults import task_processes
from nomadpy.faults.history import FOREVER, NEMESIS, Op, Recorder, read_history
from nomadpy.faults.schedule import GRACE_S, Step, schedule
from nomadpy.runtime.entropy import Entropy, SeededEntropy
from tests.support.faults.histories import event, history, read, write


@given(seed=st.integers(), limit=st.floats(0, 300), count=st.integers(0, 5))
def test_faults_follow_one_another_and_end_before_the_limit(
    seed: int, limit: float, count: int
) -> None:
    names = list(NEMESES)[:count]
    steps = schedule(seed, names, limit)
    assert steps == schedule(seed, names, limit)
    border = GRACE_S
    for step in steps:
        assert border <= step.start_s < step.end_s <= limit
        border = step.end_s
    first = [s.nemesis for s in steps[:count]]
    assert len(first) == len(set(first))


def test_different_seeds_produce_different_schedules() -> None:
    schedules = {tuple(schedule(seed, list(NEMESES), 60)) for seed in range(10)}
    assert len(schedules) == 10


@given(
    name=st.sampled_from(sorted(GRUDGES)),
    count=st.integers(3, 9),
    leads=st.integers(1, 3),
    seed=st.integers(),
)
def test_every_grudge_cuts_a_link_but_never_a_self_link(
    name: str, count: int, leads: int, seed: int
) -> None:
    pairs = GRUDGES[name](range(1, count + 1), leads, SeededEntropy(seed))
    assert pairs
    assert all(a != b and min(a, b) >= 1 and max(a, b) <= count for a, b in pairs)
    if name == "ring" and count > 3:
        for host in range(1, count + 1):
            reachable = count - sum(receiver == host for _, receiver in pairs)
            assert reachable > count // 2
    if name == "halves":
        cut_off = {a for a, b in pairs if b not in {leads} and (leads, b) in pairs}
        assert leads in cut_off
        assert len(cut_off) <= (count - 1) // 2


def test_a_fault_without_target_means_all_of_its_targets() -> None:
    assert expand(["kill"]) == ["kill-leader", "kill-one", "kill-majority", "kill-all"]
    assert expand(["none"]) == []
    assert expand(["restart-all", "restart-all"]) == ["restart-all"]
    with pytest.raises(ValueError, match="unknown nemesis 'earthquake'"):
        expand(["earthquake"])


def test_history_round_trips_and_tolerates_a_truncated_last_line(tmp_path: Path) -> None:
    file = tmp_path / "history.jsonl"
    recorder = Recorder(file)
    written = history(write(1, 0, 1, 0, 10, "a"), read(2, 2, 3, 10, "a")).ops
    for op in written:
        recorder.write(op)
    recorder.close()
    assert read_history(file).ops == written
    file.write_bytes(file.read_bytes()[:-5])
    assert read_history(file).ops == written[:-1]
    file.write_bytes(b"{broken\n" + file.read_bytes())
    with pytest.raises(ValueError, match="line 1: not a record"):
        read_history(file)


def test_history_with_a_missing_invocation_is_rejected(tmp_path: Path) -> None:
    file = tmp_path / "history.jsonl"
    recorder = Recorder(file)
    for op in history(write(1, 0, 1, 0, 10, "a"), read(2, 2, 3, 10, "a")).ops[1:]:
        recorder.write(op)
    recorder.close()
    with pytest.raises(
        ValueError, match="line 1: process 1 completes an operation that it did not"
    ):
        read_history(file)


def test_a_call_without_completion_is_unknown() -> None:
    [cut] = history([Op(time=5, type="invoke", process=1, f="cas")]).calls()
    assert cut.done.type == "info"
    assert cut.end_ns == FOREVER


@given(seed=st.integers(), limit=st.floats(0, 300), picked=st.sets(st.sampled_from(list(NEMESES))))
def test_overlapping_faults_are_of_different_families_and_end_before_the_limit(
    seed: int, limit: float, picked: set[str]
) -> None:
    families = {name: family_of(name) for name in sorted(picked)}
    steps = generator.overlapping(seed, families, limit)
    assert steps == generator.overlapping(seed, families, limit)
    for number, step in enumerate(steps):
        assert GRACE_S <= step.start_s < step.end_s <= limit
        others = [s for s in steps[:number] if s.end_s > step.start_s]
        assert len(others) < generator.MAX_AT_ONCE
        assert families[step.nemesis] not in {families[o.nemesis] for o in others}
    first = [s.nemesis for s in steps[: len(families)]]
    assert len(first) == len(set(first))


def test_overlapping_faults_leave_quiet_periods() -> None:
    families = {name: family_of(name) for name in ("kill-one", "pause-one", "partition-one")}
    for seed in range(10):
        steps = generator.overlapping(seed, families, 120.0)
        assert any(b.start_s < a.end_s for a, b in itertools.pairwise(steps))
        assert any(b.start_s > a.end_s + 3 for a, b in itertools.pairwise(steps))


class RecordingNemesis(Nemesis):
    """A fault that records its calls and can fail."""

    done: ClassVar[list[str]] = []

    def __init__(self, name: str) -> None:
        self._name = name

    def begin(self, source: Entropy) -> str:
        self.done.append(f"{self._name} begins")
        if self._name == "fails-to-begin":
            raise RuntimeError("no such thing")
        if self._name == "begins-without-effect":
            raise VerificationError("the CA did not change")
        return "somebody"

    def end(self) -> None:
        self.done.append(f"{self._name} ends")
        if self._name == "fails-to-end":
            raise RuntimeError("it stays")
        if self._name == "ends-without-effect":
            raise VerificationError("the CA did not change")


def _run_steps(*steps: Step) -> list[str]:
    RecordingNemesis.done.clear()
    strikes = Strikes(1, RecordingNemesis, lambda: 0, lambda *_: None)
    strikes.run(steps, lambda _: True)
    return RecordingNemesis.done


def test_every_fault_is_undone_whatever_happens_to_the_others() -> None:
    first = Step("one", 1.0, 9.0, "1/a")
    assert _run_steps(first, Step("two", 2.0, 5.0, "1/b")) == [
        "one begins",
        "two begins",
        "two ends",
        "one ends",
    ]
    # A fault blocked by another is undone and marked as missed. If it fails alone, the kit has failed.
    missed = Step("fails-to-begin", 2.0, 5.0, "1/b")
    assert _run_steps(first, missed)[1:] == [
        "fails-to-begin begins",
        "fails-to-begin ends",
        "one ends",
    ]
    with pytest.raises(RuntimeError, match="no such thing"):
        _run_steps(missed)
    assert RecordingNemesis.done == ["fails-to-begin begins", "fails-to-begin ends"]
    with pytest.raises(RuntimeError, match="it stays"):
        _run_steps(first, Step("fails-to-end", 2.0, 5.0, "1/b"))
    assert RecordingNemesis.done[2:] == ["fails-to-end ends", "one ends"]


@pytest.mark.parametrize("name", ["begins-without-effect", "ends-without-effect"])
def test_an_operation_without_effect_stops_the_schedule_and_invalidates_the_run(name) -> None:
    RecordingNemesis.done.clear()
    events = []

    def record_event(what, step, words, at):
        events.append(
            [Op(time=at, type="info", process=NEMESIS, f=what, key=step.nemesis, value=words)]
        )

    steps = [Step(name, 1.0, 2.0, "1/a"), Step("later", 3.0, 4.0, "1/b")]
    Strikes(1, RecordingNemesis, itertools.count().__next__, record_event).run(
        steps, lambda _: True
    )
    assert RecordingNemesis.done == [f"{name} begins", f"{name} ends"]
    assert UNVERIFIED in [op.f for (op,) in events]
    result = check_fault_effects(history(*events), [name], {})
    assert (result.valid, result.summary) == (False, f"{name} failed verification")
    assert "the CA did not change" in result.offending[0]


def test_nemeses_with_incompatible_equipment_do_not_share_a_run() -> None:
    for name, other in (
        ("rotate-ca", "upgrade-downgrade"),
        ("address-one", "packet-slow-all"),
        ("membership-grow-shrink", "revoke-one"),
    ):
        assert conflict(name, [name, other]) == f"cannot share a run with {other}"
        assert conflict(other, [name, other]) == ""
    assert conflict("address-one", expand(["address", "revoke", "partition"])) == ""


@pytest.mark.parametrize(
    ("version", "function", "valid"),
    [
        ("0.1.0", "_sock_accept", True),
        ("0.1.0", "apply", False),
        ("0.1.0+g4925dc58", "_sock_accept", False),
    ],
)
def test_only_the_previous_release_may_log_its_known_shutdown_race(
    version, function, valid
) -> None:
    log = (
        f"    Version: 0.1.0\n    Version: {version}\n"
        "  Traceback (most recent call last):\n"
        f'    File "selector_events.py", line 717, in {function}\n'
        "  asyncio.exceptions.InvalidStateError: invalid state\n"
    )
    assert check_logs({"server-1": log}).valid is valid


def test_a_child_that_exits_with_its_parent_during_a_scan_is_not_a_task(monkeypatch) -> None:
    live = task_processes.Live(alloc="a", name="n", job="j", task="t", pid=os.getpid(), started=1)
    for reads, expected in ((1, []), (2, [live])):
        remaining = [task_processes._Process(live, parent=0)] * reads

        def read_process(entry, _, remaining=remaining):
            return remaining.pop() if remaining and entry.name == str(live.pid) else None

        monkeypatch.setattr(task_processes, "_process", read_process)
        assert task_processes.live_tasks("j") == expected


def test_the_previous_release_is_unavailable_without_git_history(monkeypatch, tmp_path) -> None:
    monkeypatch.setattr(release, "CHECKOUT", tmp_path)
    assert release.PreviousRelease.missing() == "needs commit 0b19932c in the git history"


def test_finished_run_undoes_active_faults() -> None:
    RecordingNemesis.done.clear()
    moments = iter([True, False])
    Strikes(1, RecordingNemesis, lambda: 0, lambda *_: None).run(
        [Step("one", 1.0, 9.0, "1/a")], lambda _: next(moments)
    )
    assert RecordingNemesis.done == ["one begins", "one ends"]


def test_every_requested_fault_runs_before_its_kind_repeats() -> None:
    requested = ["kill", "pause", "partition-one"]
    for seed, combined in itertools.product(range(30), (False, True)):
        options = Options(
            nemeses=expand(requested), requested=requested, combined=combined, time_limit_s=45, seed=seed
        )  # fmt: skip
        first = [step.nemesis for step in steps_of(options)][:3]
        assert all(any(meets(request, nemesis) for nemesis in first) for request in requested)


@pytest.mark.parametrize(
    ("requested", "injected", "off", "valid", "message"),
    [
        ([], [], {}, True, "no faults were requested"),
        (["kill-leader"], [], {}, None, "kill-leader was never injected (the run was too short)"),
        (["kill-leader"], ["kill-leader"], {}, True, "kill-leader 1x"),
        (["kill", "pause"], ["kill-one"], {}, None, "pause was never injected"),
        (["combined"], ["kill-one"], {}, True, "kill-one 1x"),
        (
            ["disk"],
            [],
            {"disk-eio-one": "needs root"},
            None,
            "disk was never injected (needs root)",
        ),
    ],
)
def test_run_is_unknown_if_requested_faults_were_not_injected(
    requested: list[str], injected: list[str], off: dict[str, str], valid: bool | None, message: str
) -> None:
    events = [event(5 * n, "start", nemesis) for n, nemesis in enumerate(injected)]
    result = check_fault_effects(history(*events), requested, off)
    assert result.valid is valid
    assert message in result.summary


class StubFixture(Fixture):
    """A fixture for tests."""

    need = "stand"
    about = "a test"

    @classmethod
    def missing(cls) -> str:
        return ""

    def up(self, cluster: OwnCluster) -> None: ...


class CombinedFixture(StubFixture):
    """Satisfies two requirements."""

    need = "better"
    gives = frozenset({"stand"})


def test_more_capable_fixture_replaces_a_lesser_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(FIXTURES, "stand", StubFixture)
    monkeypatch.setitem(FIXTURES, "better", CombinedFixture)
    assert fixtures_for({"stand"}) == [StubFixture]
    assert fixtures_for({"stand", "better"}) == [CombinedFixture]
    assert fixtures_for({"agents", "root"}) == []
    assert all_missing({"nothing-like-it"}) == "unknown fixture 'nothing-like-it'"
    assert all_missing({"stand", "agents"}) == ""


def test_agent_faults_are_selected_only_with_agents() -> None:
    assert "kill-agent" not in expand(["kill"])
    assert "kill-agent" in expand(["kill"], agents=True)
    assert expand(["kill-agent"]) == ["kill-agent"]


def test_agents_have_configurations_of_their_own_and_not_the_machines_docker(
    tmp_path: Path,
) -> None:
    cluster = OwnCluster(tmp_path / "c", 1, agents=1, extra={"client": "# for agents\n"})
    assert (cluster.names, cluster.agent_names) == (["server-1"], ["agent-1"])
    cluster.prepare()
    agent = cluster.hosts["agent-1"].config_file.read_text()
    server = cluster.hosts["server-1"].config_file.read_text()
    assert 'name      = "agent-1"' in agent
    assert "# for agents" in agent
    assert "# for agents" not in server
    assert "/no-docker" in agent
    assert "global-client-nomad.pem" in agent
    assert cluster.hosts["server-1"].rpc in agent


@pytest.mark.parametrize(
    ("end", "valid"),
    [
        ("OSError: [Errno 12] Cannot allocate memory", True),
        ("OSError: [Errno 23] Too many open files in system", True),
        ("MemoryError", True),
        ("KeyError: 'Cannot'", False),
    ],
)
def test_resource_errors_on_a_starved_node_are_not_bugs(end: str, valid: bool) -> None:
    log = f'Traceback (most recent call last):\n  File "a.py", line 1, in a\n    b()\n{end}\nmore\n'
    assert check_logs({"n1": log}, starved=True).valid is valid
    # Without a starvation fault, resource exhaustion indicates a leak.
    assert check_logs({"n1": log}).valid is False


def test_undetected_mutation_makes_the_run_unknown(tmp_path: Path) -> None:
    options = Options(workload="register", mutation="double-lock")
    run = Run(options=options, nodes=["server-1"], began_ns=0, version="x", agents=[])
    seen = history(write(1, 0, 1, 0, 10, "a"), read(2, 2, 3, 10, "a"))
    (verdict,) = [result for result in judge(run, seen, {}) if result.checker == "mutation"]
    assert verdict.valid is None
    assert "--workload lock" in verdict.summary
