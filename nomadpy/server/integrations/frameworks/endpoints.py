"""Framework.*: registration, roles, offers and tasks. All handlers run on the leader."""

import msgspec

from nomadpy.feature_state.frameworks.commands import (
    ExecutorLaunch,
    FrameworkAcknowledge,
    FrameworkDelete,
    FrameworkKill,
    FrameworkRoleDelete,
    FrameworkRoleUpsert,
    FrameworkUpsert,
)
from nomadpy.feature_state.frameworks.framework_tasks import framework_task, tasks_of_framework
from nomadpy.feature_state.frameworks.frameworks import not_registered
from nomadpy.feature_state.frameworks.schema import FRAMEWORK_TASKS
from nomadpy.fsm import commands
from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.models.frameworks import framework_calls
from nomadpy.models.frameworks.framework import (
    ZERO,
    Framework,
    FrameworkKey,
    FrameworkRole,
    Size,
    TaskStatus,
)
from nomadpy.models.frameworks.framework_api import (
    DEFAULT_REFUSE_S,
    FrameworkRoleStatus,
    FrameworkStatus,
)
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import frameworks
from nomadpy.runtime.errors import ConflictError, DefiniteError, InvalidRequestError, NotLeaderError
from nomadpy.scheduler.offers.drf import dominant_share
from nomadpy.server.integrations.frameworks import admission
from nomadpy.server.integrations.frameworks.allocator import Allocator
from nomadpy.server.kernel.endpoint_base import Services, commit, written
from nomadpy.server.kernel.reads.visibility import visible_to
from nomadpy.server.workloads.jobs.writes import single
from nomadpy.state.engine.snapshot import Snapshot


async def leading(services: Services) -> Snapshot:
    """Return a state that includes all acknowledged writes. Raises NotLeaderError unless leader
    duties are running here.
    """
    await services.queries.consistent()
    if not services.duties.active:
        raise NotLeaderError("this server is not the leader", leader_address="")
    return services.core.snapshot()


async def registered(
    services: Services, request: calls.Read | calls.Write
) -> tuple[FrameworkKey, Framework]:
    """Return the framework that a request names. Raises NotFoundError, NotLeaderError."""
    key = (request.options.namespace, request.id)
    framework = services.core.snapshot().framework(*key) if services.duties.active else None
    framework = framework or (await leading(services)).framework(*key)
    if framework is None:
        raise not_registered(key)
    return key, framework


class Frameworks:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._services = services
        self._core = services.core
        self._allocator = services.duties.of(Allocator)
        register = services.router.register
        register(frameworks.LIST, self.list_all)
        register(frameworks.GET, self.get)
        register(frameworks.REGISTER, self.register)
        register(frameworks.TEARDOWN, self.teardown)
        register(frameworks.ACCEPT, self.accept)
        register(frameworks.DECLINE, self.decline)
        register(frameworks.REVIVE, self.revive)
        register(frameworks.SUPPRESS, self.suppress)
        register(frameworks.KILL, self.kill)
        register(frameworks.ACKNOWLEDGE, self.acknowledge)
        register(frameworks.RECONCILE, self.reconcile)
        register(frameworks.LAUNCH, self.launch)
        register(frameworks.LIST_ROLES, self.list_roles)
        register(frameworks.UPSERT_ROLE, self.upsert_role)
        register(frameworks.DELETE_ROLE, self.delete_role)

    async def list_all(self, context: CallContext, request: calls.Read) -> Answer:
        """The frameworks that the caller may see."""
        snapshot = await leading(self._services)
        visible = list(visible_to(context, request.options).select(snapshot.frameworks))
        return written(self._statuses(visible) if visible else [], snapshot.index)

    async def get(self, _: CallContext, request: calls.Read) -> Answer:
        """One framework."""
        snapshot = await leading(self._services)
        _key, framework = await registered(self._services, request)
        return written(self._statuses([framework])[0], snapshot.index)

    async def register(self, _: CallContext, request: framework_calls.RegisterCall) -> Answer:
        """Register a framework, or replace its settings."""
        framework = admission.admit_framework(request.body, single(request.options), self._core)
        done = await self._propose(FrameworkUpsert(framework=framework), request)
        stored = self._core.snapshot().framework(framework.namespace, framework.id)
        return written(stored or framework, done.index)

    async def teardown(self, _: CallContext, request: calls.Write) -> Answer:
        """Remove a framework and stop its tasks."""
        key = (single(request.options), request.id)
        return await self._propose(
            FrameworkDelete(key=key, reason="its framework was torn down"), request
        )

    # -- offers -------------------------------------------------------------------------------------

    async def accept(self, context: CallContext, request: framework_calls.AcceptCall) -> Answer:
        """Launch tasks on offers. A retry returns the same tasks, and a rejected launch declines
        the offers.
        """
        key, framework = await registered(self._services, request)
        task_ids = [task.get("ID", "") for task in request.tasks]
        admission.check_range(
            "the number of OfferIDs", len(request.offer_ids), 1, admission.IDS_IN_ONE_CALL
        )
        try:
            admission.check_task_ids(task_ids)
            known = [framework_task(self._core.snapshot(), key, task_id) for task_id in task_ids]
            if not all(task and task.offer_id == request.offer_ids[0] for task in known):
                launches = admission.admit_tasks(framework, request.tasks, self._core)
                for launch in launches:
                    await self._services.enforcement.check(
                        self._core.snapshot(), launch.job, context.principal
                    )
                await self._allocator.accept(framework, request.offer_ids, launches)
        except DefiniteError:
            # Repeating the offer immediately would make an over-quota framework spin.
            self._allocator.decline(key, request.offer_ids, DEFAULT_REFUSE_S)
            raise
        return _states(self._core.snapshot(), key, task_ids)

    async def decline(self, _: CallContext, request: framework_calls.DeclineCall) -> Answer:
        """Decline offers."""
        key, _framework = await registered(self._services, request)
        offer_ids, refuse_s = request.body.offer_ids, request.body.filters.refuse_seconds
        admission.check_range(
            "the number of OfferIDs", len(offer_ids), 1, admission.IDS_IN_ONE_CALL
        )
        admission.check_range("RefuseSeconds", refuse_s, 0, admission.YEAR_S)
        self._allocator.decline(key, offer_ids, refuse_s)
        return Answer()

    async def revive(self, _: CallContext, request: calls.Write) -> Answer:
        """Resume offers from all nodes."""
        self._allocator.revive(await self._subscribed(request))
        return Answer()

    async def suppress(self, _: CallContext, request: calls.Write) -> Answer:
        """Stop sending offers."""
        self._allocator.suppress(await self._subscribed(request))
        return Answer()

    async def _subscribed(self, request: calls.Write) -> FrameworkKey:
        key, _framework = await registered(self._services, request)
        if key not in self._allocator.book.demands:
            raise ConflictError(
                f'framework "{request.id}" is not subscribed; open its event stream first'
            )
        return key

    # -- tasks --------------------------------------------------------------------------------------

    async def kill(self, _: CallContext, request: framework_calls.KillCall) -> Answer:
        """Stop a task."""
        key, _framework = await registered(self._services, request)
        admission.check_task_ids([request.body.task_id])
        return await self._propose(FrameworkKill(key=key, task_id=request.body.task_id), request)

    async def acknowledge(self, _: CallContext, request: framework_calls.AcknowledgeCall) -> Answer:
        """Acknowledge updates so that they are not resent."""
        key, _framework = await registered(self._services, request)
        updates = sorted(request.body.updates, key=lambda update: update.sequence)
        admission.check_range("the number of Updates", len(updates), 1, admission.IDS_IN_ONE_CALL)
        if updates[0].sequence <= 0:
            raise InvalidRequestError(
                "each entry in Updates requires the TaskID and Sequence of an UPDATE event"
            )
        sequences = {update.task_id: update.sequence for update in updates}
        for task_id in sequences:
            admission.check_task_ids([task_id])
        return await self._propose(FrameworkAcknowledge(key=key, sequences=sequences), request)

    async def reconcile(self, _: CallContext, request: framework_calls.ReconcileCall) -> Answer:
        """Return the current task states."""
        snapshot = await leading(self._services)
        key, _framework = await registered(self._services, request)
        requested = request.body.task_ids
        admission.check_range("the number of TaskIDs", len(requested), 0, admission.IDS_IN_ONE_CALL)
        return _states(
            snapshot,
            key,
            requested or [task.status.task_id for task in tasks_of_framework(snapshot, key)],
        )

    async def launch(self, _: CallContext, request: framework_calls.LaunchCall) -> Answer:
        """Give tasks to an executor."""
        key, _framework = await registered(self._services, request)
        sent = request.body
        admission.check_task_ids([task.id for task in sent.tasks])
        admission.check_data("ExecutorID", sent.executor_id)
        for task in sent.tasks:
            admission.check_data(f'Data of task "{task.id}"', task.data)
        tasks = {task.id: task.data for task in sent.tasks}
        await self._propose(
            ExecutorLaunch(key=key, executor_id=sent.executor_id, tasks=tasks), request
        )
        return _states(self._core.snapshot(), key, list(tasks))

    # -- roles --------------------------------------------------------------------------------------

    async def list_roles(self, _: CallContext, _request: calls.Read) -> Answer:
        """List the roles that are stored, have a framework, or use resources."""
        snapshot = await leading(self._services)
        usage = self._allocator.usage()
        names = {*usage.by_role, *(framework.role for framework in snapshot.frameworks())}
        rows = []
        for name in sorted(names.union(stored.name for stored in snapshot.framework_roles())):
            role = snapshot.framework_role(name) or FrameworkRole(name=name)
            used = usage.by_role.get(name, ZERO)
            share = dominant_share(used, usage.total)
            rows.append(FrameworkRoleStatus(**msgspec.structs.asdict(role), used=used, share=share))
        return written(rows, snapshot.index)

    async def upsert_role(self, _: CallContext, request: framework_calls.RoleCall) -> Answer:
        """Create or replace a role."""
        if request.body.name not in ("", request.id):
            raise InvalidRequestError("Role name does not match request path")
        role = msgspec.structs.replace(request.body, name=request.id)
        admission.check_role(role, self._core.snapshot())
        return await self._propose(FrameworkRoleUpsert(role=role), request)

    async def delete_role(self, _: CallContext, request: calls.Write) -> Answer:
        """Remove a role."""
        return await self._propose(FrameworkRoleDelete(name=request.id), request)

    async def _propose(self, command: commands.Command, request: calls.Write) -> Answer:
        return await commit(self._core, command, request.options)

    def _statuses(self, rows: list[Framework]) -> list[FrameworkStatus]:
        usage, book = self._allocator.usage(), self._allocator.book
        offered: dict[FrameworkKey, Size] = {}
        for offer in book.open.values():
            offered[offer.owner] = offered.get(offer.owner, ZERO).plus(offer.offer.resources)

        def status(framework: Framework) -> FrameworkStatus:
            key = (framework.namespace, framework.id)
            used = usage.by_owner.get(key, ZERO)
            return FrameworkStatus(
                **msgspec.structs.asdict(framework),
                connected=key in book.demands,
                suppressed=key in book.demands and book.demands[key].suppressed,
                used=used,
                offered=offered.get(key, ZERO),
                share=dominant_share(used, usage.total),
                tasks=self._core.snapshot().rows(FRAMEWORK_TASKS).count("framework", key),
            )

        return [status(framework) for framework in rows]


def _states(snapshot: Snapshot, key: FrameworkKey, task_ids: list[str]) -> Answer:
    tasks = {task_id: framework_task(snapshot, key, task_id) for task_id in task_ids}
    states = [
        task.status if task else TaskStatus(task_id=name, state="unknown")
        for name, task in tasks.items()
    ]
    return written(states, snapshot.index)
