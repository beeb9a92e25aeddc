"""NodePool.*: manage node pools."""

import base64
import hashlib
import re

import msgspec

from nomadpy.feature_state.node_pool_scaling.requests import Pool
from nomadpy.fsm import commands
from nomadpy.jobspec.validation.error_list import format_errors
from nomadpy.models import calls
from nomadpy.models.autoscaling.pool_scaling import PoolScalingStatus
from nomadpy.models.cluster.operator import SCHEDULER_ALGORITHMS
from nomadpy.models.envelope import Answer
from nomadpy.models.jobs.job import Job
from nomadpy.models.nodes.node import Node, NodePool
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import node_pools
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, NotFoundError
from nomadpy.server.kernel.endpoint_base import Services, commit, done
from nomadpy.server.kernel.reads.listing import Listing
from nomadpy.server.kernel.reads.query import Found, truth
from nomadpy.server.kernel.reads.response_cache import encode
from nomadpy.server.kernel.reads.stubs import node_stub
from nomadpy.server.kernel.reads.visibility import visible_node, visible_pools, visible_to
from nomadpy.server.kernel.settings import ServerSettings
from nomadpy.server.workloads.health.reads import job_list
from nomadpy.server.workloads.jobs.reads import jobs_of
from nomadpy.state.engine.ordered import Span
from nomadpy.state.engine.snapshot import Snapshot

_NAME = re.compile(r"^[a-zA-Z0-9-_]{1,128}$")
NODE_IDENTITY_TTL_NS = 86_400_000_000_000


class Pools:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._services = services
        self._queries = services.queries
        register = services.router.register
        register(node_pools.LIST, self.list)
        register(node_pools.GET, self.get)
        register(node_pools.NODES, self.nodes)
        register(node_pools.JOBS, self.jobs)
        register(node_pools.SCALING, self.scaling)
        register(node_pools.UPSERT, self.upsert)
        register(node_pools.DELETE, self.delete)

    async def list(self, context: CallContext, request: calls.Read) -> Answer:
        """All pools, by name."""

        prefix = request.options.prefix

        def read(snapshot: Snapshot) -> Listing[NodePool]:
            pools = visible_pools(context, snapshot.node_pools()).where(
                lambda pool: pool.name.startswith(prefix)
            )
            return Listing(pools, request.options, token=lambda pool: pool.name, row=encode)

        return await self._queries.page(context, node_pools.LIST, request, ("node_pools",), read)

    async def get(self, _: CallContext, request: calls.Read) -> Answer:
        """One pool."""
        return await self._queries.row(
            request.options,
            "node_pools",
            lambda snapshot: snapshot.node_pool(request.id),
            missing="node pool not found",
        )

    async def scaling(self, _: CallContext, request: calls.Read) -> Answer:
        """Return an autoscaled pool's bounds, in-flight requests and recent events."""
        autoscaler, tables = self._core.settings.autoscaler, ("pool_scaling", "nodes")
        rules = next(
            (pool for pool in (autoscaler.pools if autoscaler else ()) if pool.name == request.id),
            None,
        )
        if rules is None:
            raise NotFoundError(
                f'node pool "{request.id}" is not autoscaled: the servers have no node_pool block '
                "for it in server { autoscaler }"
            )

        def read(snapshot: Snapshot) -> Found:
            pool = Pool(snapshot, rules, self._core.clock.now_ns())
            status = PoolScalingStatus(
                pool=rules.name,
                min=rules.min,
                max=rules.max,
                nodes=len(pool.present),
                addition=pool.scaling.addition,
                removal=pool.scaling.removal,
                events=list(pool.scaling.events),
            )
            return Found(index=snapshot.table_index(*tables), value=status)

        return await self._queries.answer(
            request.options, [("table", name) for name in tables], read
        )

    async def nodes(self, context: CallContext, request: calls.Read) -> Answer:
        """List the pool's nodes. The pool `all` has every node."""
        resources, os_name = truth(request.flags, "resources"), truth(request.flags, "os")

        pool, rights = request.id, context.principal.rights

        def read(snapshot: Snapshot) -> Listing[Node]:
            nodes = snapshot.nodes()
            return Listing(
                nodes if pool == "all" else nodes.where(lambda node: node.node_pool == pool),
                request.options,
                token=lambda node: node.id,
                row=lambda node: encode(
                    node_stub(
                        visible_node(rights, snapshot, node), resources=resources, os_name=os_name
                    )
                ),
            )

        return await self._queries.page(context, node_pools.NODES, request, ("nodes",), read)

    async def jobs(self, context: CallContext, request: calls.Read) -> Answer:
        """List the pool's jobs."""
        visible = visible_to(context, request.options, "namespace:list-jobs")

        def select(snapshot: Snapshot) -> Span[Job]:
            chosen = jobs_of(snapshot, visible, request.options.prefix)
            return chosen.where(lambda job: job.node_pool == request.id)

        return await job_list(self._services, context, node_pools.JOBS, request, select)

    async def upsert(self, _: CallContext, request: calls.NodePoolWrite) -> Answer:
        """Create or change a pool."""
        pool = checked_pool(request.pool)
        await commit(
            self._core,
            commands.NodePoolUpsert(pools=[pool]),
            request.options,
            ("node_pools", pool.name),
        )
        return done()

    async def delete(self, _: CallContext, request: calls.Write) -> Answer:
        """Remove a pool that nothing uses."""
        if self._core.snapshot().node_pool(request.id) is None:
            raise NotFoundError("node pool not found")
        await commit(
            self._core,
            commands.NodePoolDelete(names=[request.id]),
            request.options,
            ("node_pools", request.id),
        )
        return done()


def checked_pool(pool: NodePool) -> NodePool:
    """Return a pool as it is stored. Raises InvalidRequestError."""
    problems: list[str] = []
    if not _NAME.fullmatch(pool.name):
        problems.append(f'invalid name "{pool.name}", must match regex {_NAME.pattern}')
    if len(pool.description) > 256:
        problems.append("description longer than 256")
    scheduler_config = pool.scheduler_configuration
    if scheduler_config is not None and scheduler_config.scheduler_algorithm not in (
        "",
        *SCHEDULER_ALGORITHMS,
    ):
        problems.append(f'invalid scheduler algorithm "{scheduler_config.scheduler_algorithm}"')
    if problems:
        raise InvalidRequestError(f'invalid node pool "{pool.name}": {format_errors(problems)}')
    if pool.name in ("all", "default"):
        raise InvalidRequestError(f'modifying node pool "{pool.name}" is not allowed')
    return msgspec.structs.replace(
        pool,
        hash=pool_hash(pool),
        node_identity_ttl=pool.node_identity_ttl or NODE_IDENTITY_TTL_NS,
    )


def check_implicit_pool(name: str, settings: ServerSettings) -> None:
    """Raise ConflictError unless a node may create this pool by registering in it."""
    if not _NAME.fullmatch(name):
        advice = f"set client.node_pool to a name that matches {_NAME.pattern}"
    elif settings.replicates_from:
        advice = f'create it in the authoritative region, "{settings.replicates_from}"'
    elif settings.introduction_enforcement == "strict":
        # An introduction admits a node to one pool, which an operator chose.
        advice = "create it first, or start the client in another pool"
    else:
        return
    raise ConflictError(f'node pool "{name}" does not exist; {advice}', status=500)


def pool_hash(pool: NodePool) -> str:
    """Return a base64 digest of the operator-supplied fields."""
    written = [pool.name, pool.description, sorted((pool.meta or {}).items())]
    digest = hashlib.blake2b(msgspec.msgpack.encode(written), digest_size=32).digest()
    return base64.b64encode(digest).decode("ascii")
