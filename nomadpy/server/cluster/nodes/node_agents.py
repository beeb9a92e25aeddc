"""Node.* for clients: registration, heartbeats, allocation sync and allocation updates."""

import asyncio
import hmac

import msgspec

from nomadpy.feature_state.network.node_subnets import cluster_network
from nomadpy.fsm import commands
from nomadpy.models import calls
from nomadpy.models.allocations.allocation import DesiredTransition
from nomadpy.models.cluster.machines import are_different, machine_of
from nomadpy.models.csi.plugin import plugin_health
from nomadpy.models.nodes.dependencies import current_failures
from nomadpy.models.nodes.node import PRESSURE_ATTRIBUTE, Node, is_leaving, pressure_of
from nomadpy.models.nodes.outside_load import LOAD_ATTRIBUTES
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import allocs, nodes
from nomadpy.runtime.errors import (
    ConflictError,
    InvalidRequestError,
    NotFoundError,
    PermissionDeniedError,
)
from nomadpy.runtime.event_loop.task_pacing import Turns
from nomadpy.server.access.identity.introductions import Introductions, check_home
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.cluster.liveness.missed_heartbeats import SilentNodes
from nomadpy.server.cluster.liveness.node_events import node_event
from nomadpy.server.cluster.nodes.identity_claims import Takeovers
from nomadpy.server.cluster.nodes.leaving import welcome_back
from nomadpy.server.cluster.nodes.pools import check_implicit_pool
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.workloads.allocations.moved_ports import stranded_allocs
from nomadpy.server.workloads.allocations.reports import AllocReports
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.server.workloads.fencing.rules import is_withheld
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.watch import Key
from nomadpy.state.schema import RESTORED
from nomadpy.state.tables.cluster_settings import settings_index
from nomadpy.state.tables.host_volumes import holds_data
from nomadpy.state.tables.services import mark_of

AGENT_STATUSES = ("initializing", "ready", "down")
_MAX_EVENT_LENGTH = 1024
_MEASURED = (PRESSURE_ATTRIBUTE, *LOAD_ATTRIBUTES)
NODE_WRITES_AT_ONCE = 32
"""The concurrency limit for registrations and status changes, which leaves room in the log for user
writes.
"""


class NodeAgents:
    """Handlers for client RPCs. Every call after registration must include the node secret."""

    def __init__(self, services: Services, reports: AllocReports) -> None:
        self._reports = reports
        self._turns = Turns()
        self._writing = asyncio.Semaphore(NODE_WRITES_AT_ONCE)
        self._core = services.core
        self._heartbeats = services.duties.of(SilentNodes).heartbeats
        self._members = services.members
        self._queries = services.queries
        self._nodes = services.nodes
        self._takeovers = Takeovers(services)
        self._introductions = Introductions(services.core, services.keyring)
        register = services.router.register
        register(nodes.REGISTER, self.register)
        register(nodes.HEARTBEAT, self.heartbeat)
        register(nodes.CLIENT_ALLOCS, self.client_allocs)
        register(nodes.UPDATE_ALLOCS, self.update_allocs)
        register(nodes.EMIT_EVENT, self._emit_event)
        register(nodes.ATTACH, self.attach)
        register(allocs.GET_MANY, self.get_many)

    async def register(self, _: CallContext, request: calls.NodeRegister) -> calls.NodeReply:
        """Register a node or update its registration."""
        known = self._core.snapshot().node(request.node.id)
        if known is not None and hmac.compare_digest(known.secret_id, request.node.secret_id):
            await self._takeovers.check(known, machine_of(request.node))
        async with self._writing:
            return await self._register(request)

    async def _register(self, request: calls.NodeRegister) -> calls.NodeReply:
        core = self._core
        node = request.node
        if not node.id or not node.secret_id or not node.name or not node.datacenter:
            raise InvalidRequestError(
                "node registration requires ID, SecretID, Name and Datacenter"
            )
        if request.region and request.region != core.settings.region:
            raise InvalidRequestError(
                f'node is in region "{request.region}", but these servers are in '
                f'"{core.settings.region}"; point the client at servers in its own region'
            )
        snapshot = core.snapshot()
        known = snapshot.node(node.id)
        if known is not None and not hmac.compare_digest(known.secret_id, node.secret_id):
            raise PermissionDeniedError("node secret ID does not match")
        pool = node.node_pool or "default"
        node = msgspec.structs.replace(node, node_pool=pool, status=node.status or "initializing")
        if known is None:
            check_home(snapshot, node, request.cluster_id)
            self._introductions.check(snapshot, node, request.introduction)
        if snapshot.node_pool(pool) is None:
            check_implicit_pool(pool, core.settings)
        if known is not None and is_leaving(known) and node.status == "initializing":
            await welcome_back(core, known)
        applied = await core.propose(commands.NodeRegister(node=node))
        await core.raft.wait_applied(applied.index, timeout_s=5)
        evaluations: list[Evaluation] = []
        now = core.snapshot().node(node.id)
        became_ready = (
            now is not None
            and now.status == "ready"
            and (
                known is None
                or known.status != "ready"
                or known.computed_class != now.computed_class
                # These are not part of the node class, and a system job may be waiting for them.
                or known.host_volumes != now.host_volumes
                or known.meta != now.meta
                or not set(now.attributes or ()) <= {*(known.attributes or ()), *_MEASURED}
                or plugin_health(known) != plugin_health(now)
                or (pressure_of(known) and not pressure_of(now))
                or current_failures(known) != current_failures(now)
            )
        )
        if now is not None and became_ready:
            evaluations = new_evaluations.for_node(
                core.snapshot(),
                now,
                entropy=core.entropy,
                now_ns=core.clock.now_ns(),
                new_capacity=True,
            )
            if evaluations:
                await core.propose(commands.EvalUpsert(evals=evaluations))
        if now is not None and pressure_of(now) != (pressure_of(known) if known else ""):
            await self._record_pressure(now)
        if now is not None:
            await self._replace_stranded(now, frozenset(request.local_addresses))
        return self._reply(node.id, applied.index, evaluations)

    async def _replace_stranded(self, node: Node, local_addresses: frozenset[str]) -> None:
        """Replace the allocations that an address change made unreachable. If this fails, the client registers again."""
        core, snapshot = self._core, self._core.snapshot()
        stranded = stranded_allocs(node, snapshot.allocs_by_node(node.id), local_addresses)
        if not stranded:
            return
        now_ns = core.clock.now_ns()
        await core.propose(
            commands.AllocTransition(
                transitions={alloc.id: DesiredTransition(migrate=True) for alloc in stranded},
                evaluations=new_evaluations.for_node(
                    snapshot, node, entropy=core.entropy, now_ns=now_ns
                ),
            )
        )
        text = f"Node address changed; replacing {len(stranded)} allocation(s) with ports on the old address"
        status = (core.snapshot().node(node.id) or node).status
        await core.propose(
            commands.NodeStatus(
                node_id=node.id, status=status, event=node_event(text, "Cluster", now_ns)
            )
        )

    async def _record_pressure(self, node: Node) -> None:
        """Emit a node event when it stops or resumes accepting allocations."""
        pressure, now_ns = pressure_of(node), self._core.clock.now_ns()
        text = (
            f"Node is not accepting new allocations: {pressure}"
            if pressure
            else "Node is accepting new allocations again"
        )
        await self._core.propose(
            commands.NodeStatus(
                node_id=node.id, status=node.status, event=node_event(text, "Pressure", now_ns)
            )
        )

    async def _emit_event(self, _: CallContext, request: calls.NodeEventReport) -> calls.IndexReply:
        if len(request.subsystem) + len(request.message) > _MAX_EVENT_LENGTH:
            raise InvalidRequestError(f"a node event is limited to {_MAX_EVENT_LENGTH} characters")
        event = node_event(request.message, request.subsystem, self._core.clock.now_ns())
        async with self._writing:
            node = known_node(self._core.snapshot(), request.node_id, request.secret_id)
            # The command also sets the status, so it could undo a concurrent change to ready.
            if node.status != "ready":
                raise ConflictError(f"node is {node.status}; send the event once it is ready")
            applied = await self._core.propose(
                commands.NodeStatus(node_id=node.id, status=node.status, event=event)
            )
        return calls.IndexReply(index=applied.index)

    async def heartbeat(self, _: CallContext, request: calls.NodeHeartbeat) -> calls.NodeReply:
        """Renew the node's TTL, and record and act on any status change."""
        core = self._core
        node = known_node(core.snapshot(), request.node_id, request.secret_id)
        _check_machine(node, request.machine)
        if request.status not in AGENT_STATUSES:
            raise InvalidRequestError(f'invalid node status "{request.status}"')
        if node.status == request.status:
            return self._reply(node.id, core.snapshot().index, [])
        async with self._writing:
            return await self._set_status(request)

    async def _set_status(self, request: calls.NodeHeartbeat) -> calls.NodeReply:
        core = self._core
        node = known_node(core.snapshot(), request.node_id, request.secret_id)
        now_ns = core.clock.now_ns()
        evaluations: list[Evaluation] = []
        if "down" in (request.status, node.status) or request.status == "ready":
            after = msgspec.structs.replace(node, status=request.status)
            evaluations = new_evaluations.for_node(
                core.snapshot(),
                after,
                entropy=core.entropy,
                now_ns=now_ns,
                new_capacity=request.status == "ready",
            )
        event = None
        if request.status == "down" and is_leaving(node):
            suffix = " with the only copy of some data" if holds_data(core.snapshot(), node) else ""
            event = node_event(f"Node left the cluster{suffix}", "Cluster", now_ns)
        elif node.status in ("down", "disconnected"):
            event = node_event("Node reregistered by heartbeat", "Cluster", now_ns)
        applied = await core.propose(
            commands.NodeStatus(
                node_id=node.id, status=request.status, event=event, evaluations=evaluations
            )
        )
        return self._reply(node.id, applied.index, evaluations, down=request.status == "down")

    def _reply(
        self, node_id: str, index: int, evaluations: list[Evaluation], *, down: bool = False
    ) -> calls.NodeReply:
        ttl_s = 0.0
        if down:
            self._heartbeats.forget(node_id)
        else:
            ttl_s = self._heartbeats.reset(node_id)
        cluster = self._core.snapshot().cluster_metadata()
        return calls.NodeReply(
            index=index,
            ttl_ns=int(ttl_s * 1e9),
            servers=self._members.addresses(),
            eval_ids=[e.id for e in evaluations],
            access_control=self._core.settings.acl_enabled,
            cluster_id=cluster.cluster_id if cluster is not None else "",
            services=mark_of(self._core.snapshot(), node_id),
            settings_index=settings_index(self._core.snapshot()),
            cluster_network=bool(cluster_network(self._core.snapshot()).modify_index),
        )

    async def attach(self, context: CallContext, request: calls.NodeAttach) -> calls.IndexReply:
        """Bind the connection to the node, so that calls for it go over it."""
        node = known_node(self._core.snapshot(), request.node_id, request.secret_id)
        _check_machine(node, request.machine)
        if context.connection is not None:
            self._nodes.attach(request.node_id, context.connection)
        return calls.IndexReply(index=self._core.raft.applied_index)

    async def client_allocs(
        self, _: CallContext, request: calls.ClientAllocsRequest
    ) -> calls.ClientAllocsReply:
        """Return the node's desired allocations and their versions, blocking until they change."""

        def read(snapshot: Snapshot) -> Found:
            known_node(snapshot, request.node_id, request.secret_id)
            desired: dict[str, int] = {}
            index = 0
            for alloc in snapshot.allocs_by_node(request.node_id):
                desired[alloc.id] = alloc.alloc_modify_index
                index = max(index, alloc.alloc_modify_index)
            # A restore may have lowered the versions, and blocking queries must be notified.
            restored = snapshot.table_index(RESTORED)
            # Removing an allocation does not raise the index of the remaining ones, so return the latest
            # index. Otherwise return at least the requested index, because the client treats a lower one as a
            # state rollback.
            removed = request.held not in (-1, len(desired))
            min_index = (
                snapshot.index if removed else min(request.options.min_index, snapshot.index)
            )
            index = max(index, restored, min_index)
            # Never 0: index 0 does not block, so a client in a new cluster would spin.
            return Found(
                index=index or snapshot.table_index("allocs") or 1, value=(desired, restored)
            )

        known_node(self._core.snapshot(), request.node_id, request.secret_id)
        keys: list[Key] = [("assigned", request.node_id)]
        result = await self._queries.find(request.options, keys, read)
        desired, restored = result.value
        return calls.ClientAllocsReply(index=result.index, allocs=desired, restored=restored)

    async def get_many(
        self, _: CallContext, request: calls.AllocsGetRequest
    ) -> calls.AllocsGetReply:
        """Return the full requested allocations that belong to the node."""
        core = self._core
        if request.min_index:
            await core.raft.wait_applied(request.min_index, timeout_s=5)
            # One entry may have unblocked many queries.
            await self._turns.take()
        snapshot = core.snapshot()
        known_node(snapshot, request.node_id, request.secret_id)
        requested = (snapshot.alloc(identity) for identity in request.ids)
        owned = [a for a in requested if a is not None and a.node_id == request.node_id]
        # Clients keep requesting the allocations that a reply lacks.
        return calls.AllocsGetReply(allocs=[a for a in owned if not is_withheld(snapshot, a)])

    async def update_allocs(
        self, _: CallContext, request: calls.UpdateAllocsRequest
    ) -> calls.IndexReply:
        """Record status updates for the node's allocations."""
        snapshot = self._core.snapshot()
        known_node(snapshot, request.node_id, request.secret_id)
        node_updates = [
            update
            for update in request.allocs
            if (alloc := snapshot.alloc(update.id)) is not None and alloc.node_id == request.node_id
        ]
        return calls.IndexReply(
            index=await self._reports.write(request.node_id, node_updates)
            if node_updates
            else snapshot.index
        )


def _check_machine(node: Node, machine: str) -> None:
    """This error makes the client register again, which decides between the two machines."""
    if are_different(machine_of(node), machine):
        raise NotFoundError(f"node {node.name} was last registered by another machine")
