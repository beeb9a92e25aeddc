"""Which evaluations the leader wakes when their dependencies change, and at what cost."""

from typing import Any

import pytest

from nomadpy.fsm.commands import AllocClientUpdate, EvalUpsert, JobRegister, PlanResults
from nomadpy.models.jobs.dependency_wait import Wait
from nomadpy.models.jobs.job import Dependency
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.server.workloads.evaluations import job_waits
from nomadpy.server.workloads.evaluations.job_waits import JobWaits
from tests.support.fsm.fsm_samples import Machine, alloc, job, plan

WAITING = 30
SIZE = 40


def waiting(name: str) -> Evaluation:
    wait = Wait(job="load", namespace="default", text='job "load" to complete')
    return Evaluation(
        id=name, namespace="default", job_id=name, type="batch", status="blocked", waits_for=[wait]
    )


def test_long_batch_job_does_not_reevaluate_its_dependents(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    m = Machine()
    m.run(JobRegister(job=job("load", type="batch", count=SIZE)))
    allocs = [alloc(f"a{n}", "load", name=f"load.group[{n}]") for n in range(SIZE)]
    m.run(PlanResults(plans=[plan(*allocs, job_id="load")]))
    waits = JobWaits()
    for number in range(WAITING):
        name = f"report-{number}"
        m.run(JobRegister(job=job(name, type="batch", depends_on=[Dependency(job="load")])))
        m.run(EvalUpsert(evals=[waiting(name)]))
        assert waits.wait(waiting(name), m.state)
    checks: list[Any] = []
    original = job_waits.holds
    monkeypatch.setattr(job_waits, "holds", lambda *a: checks.append(a) or original(*a))  # type: ignore[func-returns-value]
    woken: list[Evaluation] = []
    m.store.subscribe(lambda changes: woken.extend(waits.changed(m.state, changes)))
    for number, placed in enumerate(allocs, 1):
        done = alloc(placed.id, "load", client_status="complete")
        m.run(AllocClientUpdate(allocs=[done]))
        assert len(woken) == (WAITING if number == SIZE else 0)
    assert len(checks) == WAITING
    assert not len(waits)
