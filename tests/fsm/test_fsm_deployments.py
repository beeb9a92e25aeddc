"""Deployments: status, health, promotion, stability."""

import msgspec
import pytest

from nomadpy.fsm.commands import (
    AllocClientUpdate,
    ClusterMetadataSet,
    DeploymentAllocHealth,
    DeploymentDelete,
    DeploymentPromote,
    DeploymentUpdate,
    JobDeregister,
    JobRegister,
    PlanResults,
)
from nomadpy.models import gotime
from nomadpy.models.allocations.allocation import AllocDeploymentStatus
from nomadpy.models.jobs.job import JobSubmission
from nomadpy.models.scheduling.deployment import Deployment, DeploymentState
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, NotFoundError
from tests.support.fsm.fsm_samples import SECOND, Machine, alloc, deployment, evaluation, job, plan

CANARY = AllocDeploymentStatus(canary=True)


def stored(m: Machine) -> Deployment:
    deployment = m.state.deployment("d1")
    assert deployment is not None
    return deployment


def group(m: Machine) -> DeploymentState:
    groups = stored(m).task_groups
    assert groups is not None
    return groups["group"]


def machine_with_deployment(**state: object) -> Machine:
    m = Machine()
    m.run(JobRegister(job=job()))
    fields = {"desired_total": 2, "progress_deadline": 40 * SECOND, **state}
    status = CANARY if state.get("desired_canaries") else None
    placements = [alloc(i, deployment_id="d1", deployment_status=status) for i in ("a1", "a2")]
    m.run(
        PlanResults(
            plans=[
                plan(
                    *placements,
                    deployment=deployment(task_groups={"group": DeploymentState(**fields)}),
                )
            ]
        )
    )
    return m


def test_success_marks_the_version_of_the_job_stable() -> None:
    m = machine_with_deployment()
    m.run(
        DeploymentUpdate(
            deployment_id="d1", status="successful", description="done", evaluation=evaluation("e2")
        )
    )
    assert (stored(m).status, stored(m).status_description, stored(m).modify_index) == (
        "successful",
        "done",
        3,
    )
    assert stored(m).modify_time == m.now_ns
    job = m.state.job("default", "web")
    assert job is not None
    assert job.stable
    assert m.state.eval("e2") is not None


def test_success_of_a_deployment_whose_job_was_purged_is_still_success() -> None:
    m = machine_with_deployment()
    m.run(JobDeregister(namespace="default", job_id="web", purge=True))
    m.run(DeploymentUpdate(deployment_id="d1", status="successful"))
    assert stored(m).status == "successful"


def test_failure_can_include_a_rollback_job() -> None:
    m = machine_with_deployment()
    m.run(
        DeploymentUpdate(
            deployment_id="d1", status="failed", job=job(count=9), evaluation=evaluation("e2")
        )
    )
    stored_job = m.state.job("default", "web")
    assert stored_job is not None
    assert stored_job.version == 1


def test_rollback_yields_to_a_concurrent_job_update() -> None:
    m = Machine()
    m.run(ClusterMetadataSet(cluster_id="c", log_format=7))
    text = JobSubmission(source="the stable one")
    m.run(JobRegister(job=job(), submission=text))
    stable = m.state.job("default", "web")
    assert stable is not None
    m.run(JobRegister(job=job(count=9)))
    new_deployment = deployment(job_version=1, job_create_index=stable.create_index)
    m.run(PlanResults(plans=[plan(deployment=new_deployment)]))
    rollback = DeploymentUpdate(deployment_id="d1", status="failed", job=stable)
    m.run(JobRegister(job=job(count=5)))
    error = m.apply_rejected(rollback)
    assert isinstance(error, ConflictError)
    assert "was changed since version 1" in error.message
    assert stored(m).status == "running", "nothing of the command happened"
    m.run(PlanResults(plans=[plan(deployment=deployment("d2", job_version=2, job_create_index=2))]))
    m.run(msgspec.structs.replace(rollback, deployment_id="d2"))
    stored_job = m.state.job("default", "web")
    assert stored_job is not None
    assert (stored_job.version, stored_job.stable) == (3, True)
    assert m.state.job_submission("default", "web", 3) == text


def test_a_finished_or_unknown_deployment_cannot_be_changed() -> None:
    m = machine_with_deployment()
    assert isinstance(
        m.apply_rejected(DeploymentUpdate(deployment_id="d9", status="paused")), NotFoundError
    )
    m.run(DeploymentUpdate(deployment_id="d1", status="failed"))
    for command in (
        DeploymentUpdate(deployment_id="d1", status="running", evaluation=evaluation("e9")),
        DeploymentAllocHealth(deployment_id="d1", healthy=["a1"]),
        DeploymentPromote(deployment_id="d1"),
    ):
        error = m.apply_rejected(command)
        assert isinstance(error, InvalidRequestError)
        assert (error.message, error.status) == (
            'deployment "d1" has terminal status "failed"',
            500,
        )


def test_pausing_and_resuming_restart_the_progress_deadline() -> None:
    m = machine_with_deployment()
    m.run(DeploymentUpdate(deployment_id="d1", status="paused", description="Deployment is paused"))
    assert group(m).require_progress_by == gotime.from_ns(m.now_ns + 40 * SECOND)
    m.run(DeploymentUpdate(deployment_id="d1", status="running"))
    resumed = gotime.from_ns(m.now_ns + 40 * SECOND)
    assert group(m).require_progress_by == resumed
    m.run(DeploymentUpdate(deployment_id="d1", status="running", description="still"))
    assert group(m).require_progress_by == resumed


def test_servers_can_set_allocation_health() -> None:
    m = machine_with_deployment()
    m.run(
        DeploymentAllocHealth(
            deployment_id="d1",
            healthy=["a1"],
            unhealthy=["a2"],
            status="failed",
            description="Failed due to unhealthy allocations",
            evaluation=evaluation("e2"),
        )
    )
    assert (group(m).healthy_allocs, group(m).unhealthy_allocs) == (1, 1)
    assert group(m).require_progress_by == gotime.from_ns(m.now_ns + 40 * SECOND)
    alloc = m.state.alloc("a1")
    assert alloc is not None
    assert alloc.deployment_status == AllocDeploymentStatus(
        healthy=True, timestamp=gotime.from_ns(m.now_ns), modify_index=m.index
    )
    assert stored(m).status == "failed"


def test_health_of_an_unrelated_allocation_is_rejected_atomically() -> None:
    m = machine_with_deployment()
    m.run(PlanResults(plans=[plan(alloc("a3"))]))
    for alloc_id, text in (
        ("a9", 'unknown alloc "a9"'),
        ("a3", 'alloc "a3" is not part of deployment "d1"'),
    ):
        error = m.apply_rejected(
            DeploymentAllocHealth(deployment_id="d1", healthy=["a1", alloc_id])
        )
        assert error.message == text
    assert group(m).healthy_allocs == 0


def test_canaries_are_promoted_when_all_of_them_are_healthy() -> None:
    m = machine_with_deployment(desired_canaries=2)
    assert group(m).placed_canaries == ["a1", "a2"]
    m.run(DeploymentAllocHealth(deployment_id="d1", healthy=["a1"]))
    error = m.apply_rejected(DeploymentPromote(deployment_id="d1"))
    assert error.message == 'Task group "group" has 1/2 healthy allocations'
    m.run(DeploymentAllocHealth(deployment_id="d1", healthy=["a2"]))
    m.run(DeploymentPromote(deployment_id="d1", groups=["group"], evaluation=evaluation("e2")))
    assert group(m).promoted
    assert stored(m).status_description == "Deployment is running"
    alloc = m.state.alloc("a1")
    assert alloc is not None
    assert alloc.deployment_status is not None
    assert (alloc.deployment_status.canary, alloc.deployment_status.healthy) == (False, True)
    assert group(m).placed_canaries == ["a1", "a2"]
    assert (group(m).healthy_allocs, group(m).placed_allocs) == (2, 2)


def test_a_canary_that_failed_after_it_was_healthy_does_not_count() -> None:
    m = machine_with_deployment(desired_canaries=2)
    m.run(DeploymentAllocHealth(deployment_id="d1", healthy=["a1", "a2"]))
    m.run(AllocClientUpdate(allocs=[alloc("a2", client_status="failed")]))
    assert "has 1/2 healthy" in m.apply_rejected(DeploymentPromote(deployment_id="d1")).message


@pytest.mark.parametrize("groups", [None, ["group"], ["other"]])
def test_without_canaries_there_is_nothing_to_promote(groups: list[str] | None) -> None:
    m = machine_with_deployment()
    assert isinstance(
        m.apply_rejected(DeploymentPromote(deployment_id="d1", groups=groups)), InvalidRequestError
    )


def test_collected_deployments_are_gone() -> None:
    m = machine_with_deployment()
    m.run(DeploymentDelete(ids=["d1", "unknown"]))
    assert list(m.state.deployments()) == []
    assert m.state.deployments_by_job("default", "web") == []
