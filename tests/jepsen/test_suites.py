"""Suites of runs: every plan can be run, and each deliberate fault has its checker."""

import itertools
from pathlib import Path

import msgspec
from jepsen_style import cli, mutations, suites
from jepsen_style.checkers.fault_effects import meets
from jepsen_style.checkers.recovery import Longest
from jepsen_style.nemesis.registry import NEMESES, expand, may_overlap
from jepsen_style.packages import packages_for
from jepsen_style.runner import Options, enough_s, needs, steps_of
from jepsen_style.workload.registry import WORKLOADS

from nomadpy.faults.checkers.result import Result


def test_every_plan_of_every_suite_can_be_run_and_the_long_one_leaves_no_nemesis_out() -> None:
    for suite, plans in suites.SUITES.items():
        for plan in plans:
            assert bool(plan.found_by) is (suite == "proofs")
            names = [n for n in plan.nemeses.split(",") if n != "combined"]
            assert plan.workload in WORKLOADS
            agents = "agents" in WORKLOADS[plan.workload].needs
            assert expand(names, agents=agents) or plan.nemeses in ("combined", "none")
    assert len(suites.SUITES["ci"]) == 6
    injected = {
        nemesis
        for plan in suites.SUITES["long"]
        for nemesis in expand(
            [n for n in plan.nemeses.split(",") if n != "combined"],
            agents="agents" in WORKLOADS[plan.workload].needs,
        )
    }
    # Runs that must be invalid have their own tests.
    assert {n for n, kind in NEMESES.items() if not kind.refuted} == injected
    refuted = {n for n, kind in NEMESES.items() if kind.refuted}
    assert refuted <= {p.nemeses for p in suites.SUITES["proofs"]}
    assert set(mutations.MUTATIONS) == {p.mutation for p in suites.SUITES["proofs"]} - {""}
    assert set(WORKLOADS) - {plan.workload for plan in suites.SUITES["long"]} == {"postgres-async"}


def test_every_plan_has_the_time_for_all_faults_that_it_requests() -> None:
    for plan in itertools.chain(*suites.SUITES.values()):
        requested = [n for n in plan.nemeses.split(",") if n != "none"]
        agents = "agents" in WORKLOADS[plan.workload].needs
        nemeses = expand([n for n in requested if n != "combined"] or list(NEMESES), agents=agents)
        combined = "combined" in requested
        options = Options(
            nemeses=[n for n in nemeses if not combined or may_overlap(n)] if requested else [],
            requested=requested,
            combined=combined,
            time_limit_s=plan.seconds,
            seed=1,
        )
        injected = {step.nemesis for step in steps_of(options)}
        assert [r for r in requested if not any(meets(r, n) for n in injected)] == [], plan


def test_suggested_time_limit_is_the_minimum() -> None:
    requested = ["kill", "pause-leader", "partition"]
    for combined, seed in itertools.product((False, True), range(5)):
        options = Options(
            nemeses=expand(requested), requested=requested, combined=combined, seed=seed
        )
        required_s = enough_s(options)
        for limit, all_injected in ((required_s, True), (required_s - 1, False)):
            steps = steps_of(msgspec.structs.replace(options, time_limit_s=float(limit)))
            injected = [any(meets(r, s.nemesis) for s in steps) for r in requested]
            assert all(injected) is all_injected


def test_the_manual_names_the_checker_of_every_deliberate_fault() -> None:
    manual = (Path(cli.__file__).parents[1] / "README.md").read_text()
    for plan in suites.SUITES["proofs"]:
        fault = plan.mutation or ("--reads stale" if plan.reads == "stale" else plan.nemeses)
        row = next(line for line in manual.splitlines() if line.startswith(f"| `{fault}` |"))
        assert row.endswith(f"| `{plan.found_by}` |")


def test_a_suite_ends_with_a_verdict_for_each_run_and_the_longest_outage_for_each_fault(
    tmp_path: Path,
) -> None:
    outage = Longest(
        nemesis="kill-leader", count=2, silence_s=4.25, after_up_s=None, promised="NOT met"
    )
    results = [
        Result(checker="perf", valid=True, summary="", facts={"ok_per_s": 512.5}),
        Result(
            checker="recovery",
            valid=True,
            summary="",
            facts={"kill-leader": msgspec.to_builtins(outage)},
        ),
    ]
    (tmp_path / "results.json").write_bytes(
        msgspec.json.encode({"valid": True, "results": results})
    )
    completed = suites.Outcome(suites.Plan("register", "kill-leader"), 0, tmp_path)
    proof = suites.Plan("register", "none", mutation="stale-reads", found_by="register")
    for checker, code, word in (("register", 0, "found by register"), ("logs", 1, "NOT FOUND")):
        directory = tmp_path / checker
        directory.mkdir()
        refuted = Result(checker=checker, valid=False, summary="")
        (directory / "results.json").write_bytes(
            msgspec.json.encode({"valid": False, "results": [refuted]})
        )
        outcome = suites.Outcome(proof, suites.INVALID, directory)
        # Only detection by the intended checker counts.
        assert (outcome.code, outcome.word) == (code, word)
    assert suites.Outcome(proof, suites.FAILED, None).code == suites.FAILED
    failed = suites.Outcome(suites.Plan("append", "none"), suites.FAILED, None)
    lines = list(suites.table([completed, failed]))
    assert lines[1].split() == ["valid", "register", "512.5", "s", "kill-leader"]
    assert lines[2].split() == ["FAILED", "append", "none"]
    assert lines[-1].split() == ["kill-leader", "2", "4.25", "s", "-", "NOT", "met"]


def test_a_run_installs_only_the_packages_that_it_needs():
    def packages(workload, *nemeses):
        return packages_for(workload, needs(workload, expand(nemeses, agents=False)))

    assert packages("register", "kill-leader") == []
    assert packages("append", "partition") == ["iproute2", "iptables"]
    assert {"postgresql", "restic", "rsync"} <= set(packages("stack"))
