"""Tell clients which HTTP and TCP checks of external services to run, and record their results."""

import hashlib

import msgspec

from nomadpy.feature_state.catalog.commands import CatalogCheckUpdate
from nomadpy.feature_state.catalog.external import find_check
from nomadpy.models import calls
from nomadpy.models.consul.probes import NodeProbe, NodeProbes, ProbeReport
from nomadpy.models.envelope import Answer
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import catalog
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.integrations.catalog.requests import MAX_TEXT
from nomadpy.server.kernel.endpoint_base import Services, done
from nomadpy.server.kernel.reads.query import Found
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import select
from nomadpy.state.engine.watch import Key
from nomadpy.state.schema import SERVICE_DETAILS
from nomadpy.state.tables import restore_mode


class CatalogProbes:
    """RPC handlers. A client sees and updates only the checks on its own node."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        services.router.register(catalog.NODE_PROBES, self.probes)
        services.router.register(catalog.REPORT_PROBE, self.report)

    async def probes(self, _: CallContext, request: calls.ProxyTableRequest) -> NodeProbes:
        """Respond when the node's checks differ from those with the request's mark."""
        await self._queries.caught_up()
        name = known_node(self._core.snapshot(), request.node_id, request.secret_id).name.lower()

        def read(snapshot: Snapshot) -> Found:
            probes = [
                NodeProbe(
                    namespace=row.namespace,
                    check_id=check.id,
                    probe=check.probe,
                    status=check.status,
                    output=check.output,
                )
                for row in select(snapshot.rows(SERVICE_DETAILS), "node", name)
                for check in row.details.checks
                if check.probe is not None and not restore_mode.is_rehearsal(snapshot)
            ]
            mark = hashlib.sha256(msgspec.msgpack.encode(probes)).hexdigest()
            index = request.options.min_index + (mark != request.mark)
            return Found(index=index, value=NodeProbes(mark=mark, probes=probes))

        keys: list[Key] = [("by", SERVICE_DETAILS.name, "node", name)]
        node_probes: NodeProbes = (await self._queries.find(request.options, keys, read)).value
        return node_probes

    async def report(self, _: CallContext, request: ProbeReport) -> Answer:
        """Record a result, unless the check was changed or removed in the meantime."""
        snapshot, result = self._core.snapshot(), request.result
        node = known_node(snapshot, request.node_id, request.secret_id)
        existing = find_check(snapshot, result.namespace, node.name, result.check_id)
        if existing is not None and existing.check.probe == result.probe:
            await self._core.propose(
                CatalogCheckUpdate(
                    namespace=result.namespace,
                    node=node.name,
                    check_id=result.check_id,
                    status=result.status,
                    output=result.output[:MAX_TEXT],
                )
            )
        return done()
