"""Faults.*: start, read and stop faults on services, and prepare the cluster for faults on nodes."""

from msgspec.structs import replace

from nomadpy.feature_state.alerts import ALERT_SILENCES, AlertSilenceSet
from nomadpy.feature_state.service_faults import SERVICE_FAULTS
from nomadpy.models import calls
from nomadpy.models.calls.diagnostics import NodeFaultNotice, NodeFaultPolicy
from nomadpy.models.calls.service_faults import ServiceFaultWrite
from nomadpy.models.cluster.alerts import FAULT, AlertSilence
from nomadpy.models.cluster.restarts import SETTLE_S
from nomadpy.models.envelope import ALL_NAMESPACES, Answer
from nomadpy.models.faults import (
    NODE_FAULTS_SETTING,
    NodeFault,
    StoredFault,
)
from nomadpy.rpc import denials
from nomadpy.rpc.authorization import namespace_of
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import faults as methods
from nomadpy.runtime import logs
from nomadpy.runtime.units import SECOND
from nomadpy.server.applications.faults.amounts import check_duration
from nomadpy.server.applications.faults.keeper import FaultKeeper
from nomadpy.server.applications.faults.targets import job_addresses, new_fault
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.endpoint_base import Services, done, written
from nomadpy.server.kernel.problems import MAX_TEXT, digest
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.storage.volume_replicas.failover import max_age_of
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import select
from nomadpy.state.schema import ALLOCS, CLUSTER_SETTINGS

log = logs.get(__name__)


class FaultEndpoints:
    """RPC handlers."""

    def __init__(self, services: Services, keeper: FaultKeeper) -> None:
        self._core, self._queries, self._keeper = services.core, services.queries, keeper
        services.router.register(methods.START_SERVICE, self.start)
        services.router.register(methods.CHECK_SERVICE, self.check)
        services.router.register(methods.READ_SERVICE, self.read)
        services.router.register(methods.STOP_SERVICE, self.stop)
        services.router.register(methods.LIST_SERVICES, self.active)
        services.router.register(methods.ADDRESSES, self.addresses)
        services.router.register(methods.NODE_POLICY, self.node_policy)
        services.router.register(methods.ANNOUNCE, self.announce)

    async def start(self, context: CallContext, request: ServiceFaultWrite) -> Answer:
        """Inject a fault. Its ID derives from the request's, so that a retry does not inject it again."""
        namespace = namespace_of(request)
        key = (namespace, digest(namespace, request.options.request_id))
        if (await self._current_state()).rows(SERVICE_FAULTS).get(key) is None:
            fault = await self._keeper.begin(self._new_fault(context, request, key[1]))
        else:
            fault = await self._keeper.repeat(key)
        log.warning(
            "fault started", fault=fault.fault, id=fault.id, namespace=namespace, job=fault.job
        )
        return written(fault, self._core.snapshot().index)

    async def check(self, context: CallContext, request: ServiceFaultWrite) -> Answer:
        """Validate a fault without injecting it."""
        await self._keeper.check(self._new_fault(context, request, ""))
        return done()

    async def read(self, _: CallContext, request: calls.Read) -> Answer:
        """Show a fault with its current effect."""
        state = await self._current_state()
        return written(await self._keeper.status((namespace_of(request), request.id)), state.index)

    async def stop(self, _: CallContext, request: calls.Write) -> Answer:
        """Undo a fault."""
        await self._current_state()
        fault = await self._keeper.end((namespace_of(request), request.id))
        return written(fault, self._core.snapshot().index)

    async def active(self, context: CallContext, request: calls.Read) -> Answer:
        """List the active faults, oldest first, without querying the nodes for their effect."""
        permissions, requested = context.principal.rights, namespace_of(request)

        def read(snapshot: Snapshot) -> Found:
            faults = [
                row.status
                for row in select(snapshot.rows(SERVICE_FAULTS), "active", True)
                if requested in (ALL_NAMESPACES, row.status.namespace)
                and permissions.allows("namespace:read-job", row.status.namespace)
            ]
            faults.sort(key=lambda fault: fault.start_time)
            return Found(index=snapshot.table_index(SERVICE_FAULTS.name), value=faults)

        return await self._queries.answer(request.options, [("table", SERVICE_FAULTS.name)], read)

    async def addresses(self, _: CallContext, request: calls.Read) -> Answer:
        """List a job's addresses, by which an exploration recognizes the calls to it."""

        def read(snapshot: Snapshot) -> Found:
            addresses = job_addresses(snapshot, namespace_of(request), request.id)
            return Found(index=snapshot.table_index(ALLOCS.name), value=addresses)

        return await self._queries.answer(request.options, [("table", ALLOCS.name)], read)

    async def node_policy(self, _: CallContext, _request: calls.Read) -> NodeFaultPolicy:
        """Respond from this server's state, because an earlier fault may have broken quorum."""
        state = self._core.snapshot()
        setting = state.rows(CLUSTER_SETTINGS).get(NODE_FAULTS_SETTING)
        return NodeFaultPolicy(
            is_enabled=setting is not None and setting.value == "true",
            has_failover=bool(max_age_of(list(state.host_volumes()))),
        )

    async def announce(self, _: CallContext, request: NodeFaultNotice) -> Answer:
        """Expect a host to be away until its fault has ended, and its tasks have had time to start."""
        fault = request.fault
        check_duration(fault.duration)
        key = _announcement_key(fault)
        silence = AlertSilence(
            id=key[1],
            namespace=ALL_NAMESPACES,
            subject=f"host/{fault.node}"[:MAX_TEXT],
            kind=FAULT,
            comment=f"Injected fault: {fault.fault}"[:MAX_TEXT],
            end_time=self._core.clock.now_ns() + fault.duration + SETTLE_S * SECOND,
        )
        await self._core.propose(AlertSilenceSet(key=key, silence=silence))
        return done()

    async def _current_state(self) -> Snapshot:
        """A new leader may not have applied its predecessor's last entries."""
        raft = self._core.raft
        await raft.wait_applied(await raft.read_index(), timeout_s=5)
        return self._core.snapshot()

    def _new_fault(
        self, context: CallContext, request: ServiceFaultWrite, fault_id: str
    ) -> StoredFault:
        state, namespace = self._core.snapshot(), namespace_of(request)
        row = new_fault(state, namespace, request.spec, fault_id)
        for job_id in sorted(row.status.injected_jobs):
            name = denials.runs_rule_name(state.job(namespace, job_id))
            denials.reject_denied_runs(context.principal.rights, namespace, name)
        return row


async def shorten_announcement(core: Core, fault: NodeFault) -> None:
    """Resume alerts and failover sooner for a node fault that was stopped early."""
    key, end_time = _announcement_key(fault), core.clock.now_ns() + SETTLE_S * SECOND
    silence = core.snapshot().rows(ALERT_SILENCES).get(key)
    if silence and silence.end_time > end_time:
        await core.propose(AlertSilenceSet(key=key, silence=replace(silence, end_time=end_time)))


def _announcement_key(fault: NodeFault) -> tuple[str, str]:
    return ALL_NAMESPACES, digest(FAULT, fault.id)[:8]
