"""Deployment.*: reads and operator actions."""

from nomadpy.fsm import commands
from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.models.jobs.job import Job
from nomadpy.models.replies import DeploymentUpdateResponse
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.statuses import DEPLOYMENT_TERMINAL, DEPLOYMENT_WAITING
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import deployments
from nomadpy.runtime.errors import NotFoundError, ValidationError
from nomadpy.server.access.variables.stored_items import variable_reader
from nomadpy.server.kernel.endpoint_base import Services, evaluation_of, written
from nomadpy.server.kernel.reads.listing import Listing
from nomadpy.server.kernel.reads.query import Found, check_uuid, check_uuid_prefix, truth
from nomadpy.server.kernel.reads.response_cache import itself
from nomadpy.server.kernel.reads.stubs import plain_stubs
from nomadpy.server.kernel.reads.visibility import visible_to
from nomadpy.server.workloads.deployments.progress import FAILED_UNHEALTHY
from nomadpy.server.workloads.deployments.rollback import (
    Rollback,
    has_auto_revert,
    rollback,
    unblocked,
)
from nomadpy.server.workloads.deployments.waits import with_waits
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import ALLOCS


class Deployments:
    """Handlers for deployments."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._keyring = services.keyring
        self._queries = services.queries
        register = services.router.register
        register(deployments.LIST, self.list)
        register(deployments.GET, self.get)
        register(deployments.ALLOCATIONS, self.allocations)
        register(deployments.FAIL, self.fail)
        register(deployments.PAUSE, self.pause)
        register(deployments.PROMOTE, self.promote)
        register(deployments.SET_ALLOC_HEALTH, self.set_alloc_health)
        register(deployments.UNBLOCK, self.unblock)

    async def list(self, context: CallContext, request: calls.Read) -> Answer:
        """Deployments, oldest first."""
        options = request.options
        visible = visible_to(context, options)
        if options.prefix:
            check_uuid_prefix(options.prefix, "deployment")

        encoded = self._queries.rows.row

        def read(snapshot: Snapshot) -> Listing[Deployment]:
            chosen = visible.filter(snapshot.deployments_by_age())
            if options.prefix:
                chosen = chosen.where(lambda d: d.id.startswith(options.prefix))
            return Listing(
                chosen,
                options,
                token=lambda d: (d.create_index, d.id),
                row=lambda d: encoded("deployment", d.id, (d,), itself),
            )

        return await self._queries.page(context, deployments.LIST, request, ("deployments",), read)

    async def get(self, _: CallContext, request: calls.Read) -> Answer:
        """One deployment, and what it waits for."""
        check_uuid(request.id, "deployment")

        def read(snapshot: Snapshot) -> Found:
            deployment = snapshot.deployment(request.id)
            if deployment is None:
                index = snapshot.table_index("deployments")
                return Found(index=index, missing="deployment not found")
            annotated = with_waits(snapshot, deployment, self._core.extensions.deployment_gates)
            return Found(index=deployment.modify_index, value=annotated)

        return await self._queries.answer(
            request.options, [("table", "deployments", request.id)], read
        )

    async def allocations(self, context: CallContext, request: calls.Read) -> Answer:
        """List the deployment's allocations."""
        check_uuid(request.id, "deployment")
        under, stub = (ALLOCS, "deployment", request.id), plain_stubs(self._queries.rows)
        return await self._queries.members(context, deployments.ALLOCATIONS, request, under, stub)

    async def fail(self, _: CallContext, request: calls.Write) -> Answer:
        """Fail a deployment. This stops the rollout and, with auto_revert, rolls back to the last
        stable version.
        """
        deployment = self._deployment(request.id)
        if deployment.status in DEPLOYMENT_TERMINAL:
            raise ValidationError("can't fail terminal deployment")
        snapshot = self._core.snapshot()
        end = rollback(
            snapshot,
            deployment,
            "Deployment marked as failed",
            variable_reader(snapshot, self._keyring),
            wanted=has_auto_revert(deployment),
        )
        return await self._update(request, deployment, "failed", end)

    async def pause(self, _: CallContext, request: calls.Write) -> Answer:
        """Pause or resume a deployment (flags: pause=true|false)."""
        deployment = self._deployment(request.id)
        pause = truth(request.flags, "pause")
        if deployment.status in DEPLOYMENT_TERMINAL:
            raise ValidationError(f"can't {'pause' if pause else 'resume'} terminal deployment")
        if pause:
            return await self._update(
                request, deployment, "paused", Rollback("Deployment is paused")
            )
        return await self._update(request, deployment, "running", Rollback("Deployment is running"))

    async def promote(self, _: CallContext, request: calls.DeploymentPromoteWrite) -> Answer:
        """Promote canaries so that they replace the old allocations."""
        core = self._core
        deployment = self._deployment(request.deployment_id)
        if deployment.status in DEPLOYMENT_TERMINAL:
            raise ValidationError("can't promote terminal deployment")
        evaluation = self._evaluation(deployment)
        applied = await core.propose(
            commands.DeploymentPromote(
                deployment_id=deployment.id, groups=request.groups, evaluation=evaluation
            ),
            request_id=request.options.request_id,
        )
        return self._updated(evaluation, applied.index)

    async def set_alloc_health(
        self, _: CallContext, request: calls.DeploymentHealthWrite
    ) -> Answer:
        """Set allocation health manually. An unhealthy allocation fails the deployment."""
        if not request.healthy and not request.unhealthy:
            raise ValidationError("must specify at least one healthy/unhealthy allocation ID")
        deployment = self._deployment(request.deployment_id)
        if deployment.status in DEPLOYMENT_TERMINAL:
            raise ValidationError("can't set health of allocations for a terminal deployment")
        evaluation = self._evaluation(deployment)
        end = Rollback("")
        if request.unhealthy:
            snapshot, states = self._core.snapshot(), deployment.task_groups or {}
            bad = [snapshot.alloc(alloc_id) for alloc_id in request.unhealthy]
            end = rollback(
                snapshot,
                deployment,
                FAILED_UNHEALTHY,
                variable_reader(snapshot, self._keyring),
                wanted=any(
                    alloc.task_group in states and states[alloc.task_group].auto_revert
                    for alloc in bad
                    if alloc is not None
                ),
            )
        applied = await self._core.propose(
            commands.DeploymentAllocHealth(
                deployment_id=deployment.id,
                healthy=request.healthy,
                unhealthy=request.unhealthy,
                status="failed" if request.unhealthy else None,
                description=end.description,
                evaluation=evaluation,
                job=end.job,
            ),
            request_id=request.options.request_id,
        )
        return self._updated(evaluation, applied.index, end.job)

    async def unblock(self, _: CallContext, request: calls.Write) -> Answer:
        """Unblock a deployment that is waiting for other regions."""
        deployment = self._deployment(request.id)
        status = deployment.status
        if status in DEPLOYMENT_WAITING:
            status, description = unblocked(deployment)
            return await self._update(request, deployment, status, Rollback(description))
        label = "terminal" if status in DEPLOYMENT_TERMINAL else status
        raise ValidationError(f"can't unblock {label} deployment")

    async def _update(
        self, request: calls.Write, deployment: Deployment, status: str, end: Rollback
    ) -> Answer:
        core = self._core
        evaluation = None if status == "paused" else self._evaluation(deployment)
        applied = await core.propose(
            commands.DeploymentUpdate(
                deployment_id=deployment.id,
                status=status,
                description=end.description,
                evaluation=evaluation,
                job=end.job,
            ),
            request_id=request.options.request_id,
        )
        return self._updated(evaluation, applied.index, end.job)

    def _evaluation(self, deployment: Deployment) -> Evaluation | None:
        """Return an evaluation for the deployment's job, or None if the job was purged."""
        core = self._core
        return new_evaluations.for_deployment(
            core.snapshot(), deployment, entropy=core.entropy, now_ns=core.clock.now_ns()
        )

    def _updated(
        self, evaluation: Evaluation | None, index: int, reverted_to: Job | None = None
    ) -> Answer:
        return written(
            DeploymentUpdateResponse(
                eval_id=evaluation_of(self._core.snapshot(), evaluation, index),
                eval_create_index=index if evaluation else 0,
                deployment_modify_index=index,
                reverted_job_version=None if reverted_to is None else reverted_to.version,
                index=index,
            ),
            index,
        )

    def _deployment(self, deployment_id: str) -> Deployment:
        check_uuid(deployment_id, "deployment")
        deployment = self._core.snapshot().deployment(deployment_id)
        if deployment is None:
            raise NotFoundError("deployment not found")
        return deployment
