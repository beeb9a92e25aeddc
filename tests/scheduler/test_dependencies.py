"""Job and group dependencies: when they block, unblock and fail."""

from typing import Any

import msgspec
import pytest

from nomadpy.models.jobs.job import Dependency, Job, ReschedulePolicy
from nomadpy.models.jobs.service import Service, ServiceRegistration
from nomadpy.scheduler.dependencies import Dependencies, DependencyStatus
from nomadpy.state.tables import deployments, services
from tests.support.scheduler.scheduling_world import (
    NAMESPACE,
    SECOND,
    World,
    make_group,
    make_job,
    make_node,
    make_task,
    rolling,
)

NO_RESCHEDULE = ReschedulePolicy(attempts=0)


def cluster() -> World:
    world = World()
    world.add_nodes(*[make_node(name) for name in ("a", "b", "c")])
    return world


def batch(name: str, *needs: Dependency, count: int = 1, **fields: Any) -> Job:
    group = make_group(count=count, reschedule_policy=NO_RESCHEDULE)
    return make_job(name, group, type="batch", depends_on=list(needs) or None, **fields)


def finish(world: World, job: Job, status: str = "complete") -> None:
    world.report(*world.live(job), status=status)
    world.run(job, "alloc-failure")


def state(world: World, dependent: Job, **fields: Any) -> DependencyStatus:
    stored = world.snapshot.job(NAMESPACE, dependent.id)
    assert stored is not None
    return Dependencies(world.snapshot).standing(stored, Dependency(**fields))


def test_a_batch_job_waits_until_another_one_is_complete() -> None:
    world = cluster()
    load = batch("load", count=2)
    report = batch("report", Dependency(job="load"))
    world.deploy(load)
    decision = world.deploy(report)
    finished, waiting = decision.evaluations
    assert (finished.status, finished.blocked_eval) == ("complete", waiting.id)
    assert waiting.status == "blocked"
    assert waiting.status_description == 'waits for job "load" to complete'
    assert waiting.queued_allocations is None
    assert finished.queued_allocations == {"group": 1}
    assert not world.allocs(report)
    world.report(world.live(load)[0], status="complete")
    rerun = world.decide(waiting)
    assert (rerun.evaluations[0].status, rerun.plan) == ("blocked", None)
    world.report(*world.live(load), status="complete")
    world.apply(world.decide(waiting))
    assert world.names(report) == ["report.group[0]"]
    stored = world.snapshot.eval(waiting.id)
    assert stored is not None
    assert (stored.status, stored.waits_for) == ("complete", None)


def test_a_dependency_may_be_registered_after_its_dependent() -> None:
    world = cluster()
    report = batch("report", Dependency(job="load"))
    decision = world.deploy(report)
    assert decision.evaluations[1].status_description == 'waits for job "load" to be registered'
    load = batch("load")
    world.deploy(load)
    finish(world, load)
    world.run(report)
    assert world.names(report) == ["report.group[0]"]


def test_dependent_uses_the_latest_run_at_its_registration() -> None:
    world = cluster()
    load = batch("load")
    world.deploy(load)
    finish(world, load)
    early = batch("early", Dependency(job="load"))
    world.register(early)
    second = msgspec.structs.replace(load, meta={"run": "2"})
    world.deploy(second)
    late = batch("late", Dependency(job="load"))
    world.register(late)
    world.run(early)
    world.run(late)
    assert (len(world.live(early)), len(world.live(late))) == (1, 0)
    finish(world, second)
    world.run(late)
    assert len(world.live(late)) == 1


@pytest.mark.parametrize(
    ("on_failure", "placed", "status", "text"),
    [
        ("", 0, "failed", 'job "load" failed: allocation'),
        ("fail", 0, "failed", 'job "load" failed: allocation'),
        ("run", 1, "complete", ""),
        ("wait", 0, "complete", 'waits for job "load", which failed, to be run again'),
    ],
)
def test_dependent_chooses_how_to_handle_failure(
    on_failure: str, placed: int, status: str, text: str
) -> None:
    world = cluster()
    load = batch("load")
    world.deploy(load)
    report = batch("report", Dependency(job="load", on_failure=on_failure))
    world.deploy(report)
    finish(world, load, "failed")
    decision = world.run(report)
    assert len(world.live(report)) == placed
    assert decision.evaluations[0].status == status
    assert decision.evaluations[0].status_description.startswith(text)


def test_failure_propagates_transitively_and_names_its_origin() -> None:
    world = cluster()
    load = batch("load")
    chain = [load, *(batch(f"step-{n}", Dependency(job=f"step-{n - 1}")) for n in range(1, 4))]
    chain[1] = batch("step-1", Dependency(job="load"))
    for job in chain:
        world.deploy(job)
    finish(world, load, "failed")
    for job in chain[1:]:
        waiting = [
            e for e in world.snapshot.evals_by_job(NAMESPACE, job.id) if e.status == "blocked"
        ]
        decision = world.decide(waiting[0])
        world.apply(decision)
        assert decision.evaluations[0].status == "failed"
        stored = world.snapshot.job(NAMESPACE, job.id)
        assert stored is not None
        assert stored.status == "dead"
    text = decision.evaluations[0].status_description
    assert text.startswith(
        'job "step-2" failed: job "step-1" failed: job "load" failed: allocation'
    )


def test_dependency_with_attempts_left_has_not_failed() -> None:
    world = cluster()
    policy = ReschedulePolicy(attempts=1, interval=3600 * SECOND, delay=5 * SECOND)
    load = make_job("load", make_group(reschedule_policy=policy), type="batch")
    world.deploy(load)
    report = batch("report", Dependency(job="load"))
    world.deploy(report)
    finish(world, load, "failed")
    assert state(world, report, job="load").state == "waits"
    world.now += 10 * SECOND
    world.run(load)
    world.report(*world.live(load), status="failed")
    assert state(world, report, job="load").state == "failed"


def test_a_service_is_healthy_when_an_instance_of_each_service_passes_its_checks() -> None:
    world = cluster()
    tasks = [make_task(services=[Service(name="db", provider="nomad")])]
    db = make_job("db", make_group(tasks=tasks, count=2))
    world.deploy(db)
    web = make_job("web", depends_on=[Dependency(job="db")])
    world.deploy(web)
    world.report(*world.live(db))
    assert state(world, web, job="db").state == "waits"
    assert state(world, web, job="db", condition="running").state == "holds"
    alloc = world.live(db)[0]
    row = ServiceRegistration(id="1", service_name="db", alloc_id=alloc.id, status="pending")
    for status, expected in (("pending", "waits"), ("failure", "waits"), ("", "holds")):
        with world.transaction() as tx:
            now = msgspec.structs.replace(row, status=status)
            services.report(tx, alloc.node_id, {alloc.id: [now]}, whole=True)
        assert state(world, web, job="db").state == expected
    assert state(world, web, job="db", service="other").state == "waits"
    assert state(world, web, job="db", service="db").state == "holds"


def test_a_service_that_runs_stays_when_its_dependency_ends() -> None:
    world = cluster()
    db = make_job("db")
    web = make_job(
        "web", make_group(count=2), depends_on=[Dependency(job="db", condition="running")]
    )
    world.deploy(db)
    world.report(*world.live(db))
    world.deploy(web)
    assert len(world.live(web)) == 2
    world.stop(db)
    world.run(db)
    world.run(web)
    assert len(world.live(web)) == 2
    # Later failures and losses are replaced, and scaling up still works.
    world.report(world.live(web)[0], status="failed")
    world.now += 3600 * SECOND
    world.run(web)
    updated = msgspec.structs.replace(web, task_groups=[make_group(count=3)])
    world.deploy(updated)
    assert len(world.live(web)) == 3


def test_a_new_dependency_replaces_nothing_that_runs() -> None:
    world = cluster()
    web = make_job("web", make_group(count=2))
    world.deploy(web)
    world.report(*world.live(web))
    before = {alloc.id for alloc in world.live(web)}
    group = make_group(count=2, depends_on=[Dependency(job="none")])
    world.deploy(make_job("web", group, depends_on=[Dependency(job="nobody")]))
    assert {alloc.id for alloc in world.live(web)} == before


def test_old_version_keeps_running_while_the_new_one_waits() -> None:
    world = cluster()
    web = make_job("web", make_group(count=2))
    world.deploy(web)
    world.report(*world.live(web))
    new = make_job(
        "web",
        make_group(count=2, tasks=[make_task(env={"VERSION": "2"})]),
        depends_on=[Dependency(job="migrate")],
    )
    decision = world.deploy(new)
    assert decision.evaluations[0].queued_allocations == {"group": 2}
    assert decision.evaluations[0].deployment_id == ""
    assert [a.job.version for a in world.live(web) if a.job] == [0, 0]
    world.change_node(world.live(web)[0].node_id, status="down")
    world.run(web, "node-update")
    assert [a.job.version for a in world.live(web) if a.job] == [0, 0]
    migrate = batch("migrate")
    world.deploy(migrate)
    finish(world, migrate)
    world.run(web)
    assert [a.job.version for a in world.live(web) if a.job] == [1, 1]


RESCHEDULE_AT_ONCE = ReschedulePolicy(unlimited=True, delay=0, delay_function="constant")


def web_version(version: int, policy: ReschedulePolicy = RESCHEDULE_AT_ONCE) -> Job:
    """Version 0 starts at once, and the later ones wait for a job that does not exist."""
    task = make_task(env={"VERSION": str(version)})
    group = make_group(tasks=[task], reschedule_policy=policy, update=rolling())
    return make_job("web", group, depends_on=[Dependency(job="migrate")] if version else None)


@pytest.mark.parametrize("later_versions", [1, 10])
@pytest.mark.parametrize("purge", [False, True])
@pytest.mark.parametrize("status", ["running", "failed"])
def test_a_stopped_version_does_not_start_while_the_next_one_waits(
    status: str, purge: bool, later_versions: int
) -> None:
    world, web = cluster(), web_version(0)
    world.deploy(web)
    world.report(*world.live(web), status=status)
    world.stop(web, purge=purge)
    world.run(web, "job-deregister")
    for version in range(1, later_versions + 1):
        world.register(web_version(version))
    world.run(web)
    assert world.live(web) == []


@pytest.mark.parametrize("later_versions", [1, 10])
def test_a_crashed_instance_is_replaced_and_its_update_keeps_waiting(later_versions: int) -> None:
    world, web = cluster(), web_version(0)
    world.deploy(web)
    world.report(*world.live(web))
    for version in range(1, later_versions + 1):
        world.deploy(web_version(version))
    world.report(*world.live(web), status="failed")
    decision = world.run(web, "alloc-failure")
    assert [alloc.job.version for alloc in world.live(web)] == [0]
    assert decision.evaluations[0].deployment_id == ""
    assert decision.evaluations[-1].status == "blocked"


def test_waiting_gives_the_old_version_no_further_reschedule_attempts() -> None:
    world, web = cluster(), web_version(0, NO_RESCHEDULE)
    world.deploy(web)
    world.report(*world.live(web), status="failed")
    world.deploy(msgspec.structs.replace(web, depends_on=[Dependency(job="migrate")]))
    assert world.live(web) == []


def test_groups_of_one_job_run_in_sequence() -> None:
    world = cluster()
    groups = [
        make_group("fetch", count=2, reschedule_policy=NO_RESCHEDULE),
        make_group("sort", depends_on=[Dependency(group="fetch")]),
        make_group("send", depends_on=[Dependency(group="sort")]),
    ]
    job = make_job("etl", *groups, type="batch")
    decision = world.deploy(job)
    assert world.names(job) == ["etl.fetch[0]", "etl.fetch[1]"]
    text = 'waits for job "etl" group "fetch" to complete (group "sort"), '
    assert decision.evaluations[1].status_description.startswith(text)
    finish(world, job)
    assert world.names(job) == ["etl.sort[0]"]
    finish(world, job)
    assert world.names(job) == ["etl.send[0]"]


def test_failed_group_fails_its_dependents() -> None:
    world = cluster()
    groups = [
        make_group("fetch", reschedule_policy=NO_RESCHEDULE),
        make_group("send", depends_on=[Dependency(group="sort")]),
        make_group("sort", depends_on=[Dependency(group="fetch")]),
    ]
    job = make_job("etl", *groups, type="batch")
    world.deploy(job)
    world.report(*world.live(job), status="failed")
    (waiting,) = [e for e in world.snapshot.evals() if e.status == "blocked"]
    world.apply(world.decide(waiting))
    stored = world.snapshot.job(NAMESPACE, job.id)
    assert stored is not None
    assert (stored.status, world.live(job)) == ("dead", [])


@pytest.mark.parametrize("kind", ["system", "sysbatch"])
def test_system_jobs_can_be_dependents_and_dependencies(kind: str) -> None:
    world = cluster()
    first = make_job("first", make_group(reschedule_policy=None), type=kind)
    second = make_job("second", make_group(), type=kind, depends_on=[Dependency(job="first")])
    world.deploy(first)
    world.deploy(second)
    assert (len(world.live(first)), len(world.live(second))) == (3, 0)
    if kind == "system":
        world.healthy(*world.live(first))
    else:
        world.report(*world.live(first)[:2], status="complete")
        world.run(second)
        assert not world.live(second)
        finish(world, first)
    world.run(second)
    assert len(world.live(second)) == 3


def test_a_service_whose_deployment_failed_is_not_waited_for() -> None:
    world = cluster()
    db = make_job("db", make_group(update=rolling()))
    world.deploy(db)
    web = make_job("web", depends_on=[Dependency(job="db")])
    world.deploy(web)
    world.healthy(*world.live(db), healthy=False)
    assert state(world, web, job="db").state == "waits"
    with world.transaction() as tx:
        deployment = tx.latest_deployment(NAMESPACE, "db")
        assert deployment is not None
        deployments.set_status(tx, deployment.id, "failed", "")
    assert state(world, web, job="db") == ("failed", 'job "db" failed: its deployment failed')


def test_failed_dependent_runs_when_evaluated_after_its_dependency_succeeds() -> None:
    world = cluster()
    load, report = batch("load"), batch("report", Dependency(job="load"))
    world.deploy(load)
    world.deploy(report)
    finish(world, load, "failed")
    for _ in range(2):
        # Re-evaluating has no effect until something changes.
        assert world.run(report).evaluations[0].status == "failed"
        assert not world.allocs(report)
    world.transition(world.allocs(load), force_reschedule=True)
    world.run(load)
    finish(world, load)
    world.run(report)
    assert len(world.live(report)) == 1
    # The dependency does not run again.
    finish(world, report)
    world.deploy(msgspec.structs.replace(report, meta={"run": "2"}))
    assert (len(world.live(report)), len(world.allocs(load))) == (1, 2)


def test_a_stopped_dependency_is_waited_for_until_it_is_run_again() -> None:
    world = cluster()
    load = batch("load")
    world.deploy(load)
    report = batch("report", Dependency(job="load"))
    world.deploy(report)
    world.stop(load)
    world.run(load)
    world.report(*world.allocs(load), status="complete")
    assert state(world, report, job="load") == (
        "waits",
        'job "load", which is stopped, to be started again',
    )
    world.deploy(load)
    finish(world, load)
    assert state(world, report, job="load").state == "holds"
    # Stopping it afterward has no effect on the dependent.
    world.stop(load)
    assert state(world, report, job="load").state == "holds"


def test_waiting_for_a_long_batch_job_is_cheap() -> None:
    """While allocations are active, only the summary is read."""
    world = cluster()
    load = batch("load", count=3)
    world.deploy(load)
    report = batch("report", Dependency(job="load"))
    world.deploy(report)

    class CountingSnapshot:
        call_count = 0

        def __getattr__(self, name: str) -> Any:
            if name == "allocs_by_job":
                CountingSnapshot.call_count += 1
            return getattr(world.snapshot, name)

    stored = world.snapshot.job(NAMESPACE, "report")
    assert stored is not None
    known = Dependencies(CountingSnapshot())  # type: ignore[arg-type]
    assert known.standing(stored, Dependency(job="load")).state == "waits"
    assert CountingSnapshot.call_count == 0


def test_a_service_that_is_scaled_to_zero_is_waited_for() -> None:
    world = cluster()
    api, web = make_job("api", make_group(count=0)), make_job("web")
    world.deploy(api)
    world.register(web)
    assert world.snapshot.job(NAMESPACE, "api").status == "dead"
    assert state(world, web, job="api") == DependencyStatus(
        "waits", 'job "api", which is scaled to zero, to be scaled up'
    )
