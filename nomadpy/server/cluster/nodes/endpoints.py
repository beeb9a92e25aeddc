"""Node.* for operators: reads, drains and eligibility."""

import functools

import msgspec

from nomadpy.fsm import commands
from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.models.nodes.node import DrainStrategy, Node
from nomadpy.models.replies import NodeDrainUpdateResponse, NodeEligibilityUpdateResponse
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import nodes
from nomadpy.runtime.errors import NotFoundError, ValidationError
from nomadpy.server.cluster.drains.start_first import overlapping_jobs
from nomadpy.server.cluster.liveness.node_events import node_event
from nomadpy.server.kernel.endpoint_base import Services, evaluations_of, written
from nomadpy.server.kernel.reads.job_secrets import SecretsView
from nomadpy.server.kernel.reads.listing import Listing
from nomadpy.server.kernel.reads.query import Found, check_uuid, check_uuid_prefix, truth
from nomadpy.server.kernel.reads.response_cache import encode
from nomadpy.server.kernel.reads.stubs import node_stub
from nomadpy.server.kernel.reads.visibility import EVERYWHERE, visible_node, visible_to
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import ALLOCS


class NodeReads:
    """Handlers for node reads."""

    def __init__(self, services: Services) -> None:
        self._queries = services.queries
        register = services.router.register
        register(nodes.LIST, self.list)
        register(nodes.GET, self.get)
        register(nodes.ALLOCATIONS, self.allocations)

    async def list(self, context: CallContext, request: calls.Read) -> Answer:
        """List nodes by ID."""
        options = request.options
        if options.prefix:
            check_uuid_prefix(options.prefix, "node")
        resources, os_name = truth(request.flags, "resources"), truth(request.flags, "os")

        stub = functools.partial(node_stub, resources=resources, os_name=os_name)
        kind, encoded = ("node stub", resources, os_name), self._queries.rows.row

        def read(snapshot: Snapshot) -> Listing[Node]:
            return Listing(
                snapshot.nodes_by_prefix(options.prefix),
                options,
                token=lambda n: n.id,
                row=lambda n: encoded(
                    kind, n.id, (visible_node(context.principal.rights, snapshot, n),), stub
                ),
            )

        return await self._queries.page(context, nodes.LIST, request, ("nodes",), read)

    async def get(self, context: CallContext, request: calls.Read) -> Answer:
        """One node, without its secret."""
        check_uuid(request.id, "node")

        def read(snapshot: Snapshot) -> Found:
            node = snapshot.node(request.id)
            if node is None:
                return Found(index=snapshot.table_index("nodes"), missing="node not found")
            node = visible_node(context.principal.rights, snapshot, node)
            redacted = msgspec.structs.replace(
                node, secret_id="", drain=node.drain_strategy is not None
            )
            return Found(index=node.modify_index, value=redacted)

        return await self._queries.answer(request.options, [("table", "nodes", request.id)], read)

    async def allocations(self, context: CallContext, request: calls.Read) -> Answer:
        """Return a node's full allocations in all readable namespaces. An unknown or malformed ID has none."""
        visible = visible_to(context, EVERYWHERE, "namespace:read-job")
        under = (ALLOCS, "node", request.id)
        view = SecretsView(context.principal.rights)
        return await self._queries.members(
            context,
            nodes.ALLOCATIONS,
            request,
            under,
            lambda alloc: encode(view.show(alloc)),
            keep=visible.shows,
        )


class NodeWrites:
    """Handlers for operator changes to nodes. They run on the leader."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._members = services.members
        register = services.router.register
        register(nodes.DRAIN, self.drain)
        register(nodes.ELIGIBILITY, self.eligibility)
        register(nodes.EVALUATE, self.evaluate)
        register(nodes.PURGE, self.purge)

    async def drain(self, _: CallContext, request: calls.NodeDrainWrite) -> Answer:
        """Start, update or cancel a drain."""
        core = self._core
        node = self._node(request.node_id)
        now_ns = core.clock.now_ns()
        strategy: DrainStrategy | None = None
        evaluations: list[Evaluation] = []
        if request.spec is not None:
            strategy = DrainStrategy.starting(request.spec, now_ns)
            message = "Node drain strategy set"
        else:
            message = "Node drain strategy unset"
            if request.mark_eligible:
                evaluations = self._system_evaluations(node, now_ns)
            # These may have a replacement that is no longer needed.
            evaluations += [
                new_evaluations.for_job(job, "node-update", entropy=core.entropy, now_ns=now_ns)
                for job in overlapping_jobs(core.snapshot(), node)
            ]
        applied = await core.propose(
            commands.NodeDrain(
                node_id=node.id,
                drain=strategy,
                mark_eligible=request.mark_eligible,
                meta=request.meta,
                event=node_event(message, "Drain", now_ns),
                evaluations=evaluations,
                last_drain_status="draining" if strategy is not None else "canceled",
            ),
            request_id=request.options.request_id,
        )
        return written(
            NodeDrainUpdateResponse(
                node_modify_index=applied.index,
                eval_ids=evaluations_of(core.snapshot(), evaluations, applied.index) or None,
                eval_create_index=applied.index if evaluations else 0,
                index=applied.index,
            ),
            applied.index,
        )

    async def eligibility(self, _: CallContext, request: calls.NodeEligibilityWrite) -> Answer:
        """Set a node's scheduling eligibility."""
        core = self._core
        if request.eligibility not in ("eligible", "ineligible"):
            raise ValidationError(f'invalid scheduling eligibility "{request.eligibility}"')
        node = self._node(request.node_id)
        if node.drain_strategy is not None and request.eligibility == "eligible":
            raise ValidationError(
                "can not set node's scheduling eligibility to eligible while it is draining"
            )
        now_ns = core.clock.now_ns()
        evaluations: list[Evaluation] = []
        if request.eligibility == "eligible" and node.scheduling_eligibility != "eligible":
            evaluations = self._system_evaluations(node, now_ns)
        word = "eligible" if request.eligibility == "eligible" else "ineligible"
        applied = await core.propose(
            commands.NodeEligibility(
                node_id=node.id,
                eligibility=request.eligibility,
                event=node_event(f"Node marked as {word} for scheduling", "Cluster", now_ns),
                evaluations=evaluations,
            ),
            request_id=request.options.request_id,
        )
        return written(
            NodeEligibilityUpdateResponse(
                eval_ids=evaluations_of(core.snapshot(), evaluations, applied.index) or None,
                eval_create_index=applied.index if evaluations else 0,
                index=applied.index,
            ),
            applied.index,
        )

    async def evaluate(self, _: CallContext, request: calls.Write) -> Answer:
        """Evaluate every job that involves the node."""
        core = self._core
        snapshot = core.snapshot()
        node = self._node(request.id)
        evaluations = new_evaluations.for_node(
            snapshot, node, entropy=core.entropy, now_ns=core.clock.now_ns()
        )
        index = 0
        if evaluations:
            applied = await core.propose(
                commands.EvalUpsert(evals=evaluations), request_id=request.options.request_id
            )
            index = applied.index
        leader = core.raft.leader
        body = {
            "HeartbeatTTL": 0,
            "EvalIDs": evaluations_of(core.snapshot(), evaluations, index) or None,
            "EvalCreateIndex": index,
            "NodeModifyIndex": 0,
            "LeaderRPCAddr": leader.address if leader is not None else "",
            "NumNodes": snapshot.node_count(),
            "Servers": [
                {
                    "RPCAdvertiseAddr": m.hello.rpc,
                    "Datacenter": m.hello.datacenter,
                    "RPCMajorVersion": 0,
                    "RPCMinorVersion": 0,
                }
                for m in self._members.all()
            ],
            "Features": 0,
            "SchedulingEligibility": node.scheduling_eligibility,
            "SignedIdentity": None,
            "Index": index,
            "LastContact": 0,
            "KnownLeader": False,
            "NextToken": "",
        }
        return written(body, index)

    async def purge(self, _: CallContext, request: calls.Write) -> Answer:
        """Delete a node and evaluate its jobs."""
        core = self._core
        snapshot = core.snapshot()
        node = self._node(request.id)
        evaluations = new_evaluations.for_node(
            snapshot, node, entropy=core.entropy, now_ns=core.clock.now_ns()
        )
        applied = await core.propose(
            commands.NodeDeregister(node_ids=[node.id], evaluations=evaluations),
            request_id=request.options.request_id,
        )
        body = {
            "EvalIDs": evaluations_of(core.snapshot(), evaluations, applied.index) or None,
            "EvalCreateIndex": applied.index if evaluations else 0,
            "NodeModifyIndex": applied.index,
            "Index": applied.index,
        }
        return written(body, applied.index)

    def _node(self, node_id: str) -> Node:
        check_uuid(node_id, "node")
        node = self._core.snapshot().node(node_id)
        if node is None:
            raise NotFoundError("node not found")
        return node

    def _system_evaluations(self, node: Node, now_ns: int) -> list[Evaluation]:
        core = self._core
        evaluations = new_evaluations.for_node(
            core.snapshot(), node, entropy=core.entropy, now_ns=now_ns, new_capacity=True
        )
        return [e for e in evaluations if e.type in new_evaluations.SYSTEM_TYPES]
