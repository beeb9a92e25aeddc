"""Grants.*: manage the grants of stacks, and deliver them to nodes."""

import re

import msgspec

from nomadpy.fsm.commands import ClusterSettingsWrite
from nomadpy.models import calls
from nomadpy.models.access.grant import Grant, NodeGrants, access_error
from nomadpy.models.cluster.settings import ClientSettingsRequest, StoredSetting
from nomadpy.models.envelope import Answer
from nomadpy.models.jobs.preview import is_preview
from nomadpy.rpc.authorization import namespace_of
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import cluster_settings as methods
from nomadpy.runtime import logs
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.kernel.endpoint_base import Services, commit
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.kernel.reads.visibility import visible_to
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import CLUSTER_SETTINGS
from nomadpy.state.tables.cluster_settings import grant_key, grants, settings_index

log = logs.get(__name__)

MAX_GRANTS = 1000
_WATCH = ("table", CLUSTER_SETTINGS.name)


class GrantEndpoints:
    """RPC handlers. A write's ID is STACK/ACCESS, which comes from the URL's path so that the audit log records it."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        services.router.register(methods.LIST_GRANTS, self.list)
        services.router.register(methods.NODE_GRANTS, self.for_node)
        services.router.register(methods.GRANT, self.grant)
        services.router.register(methods.REVOKE, self.revoke)

    async def list(self, context: CallContext, request: calls.Read) -> Answer:
        """List the grants that the caller can see."""
        visible = visible_to(context, request.options)

        def read(state: Snapshot) -> Found:
            rows = [grant for grant in grants(state) if visible.shows(grant)]
            return Found(index=state.table_index(CLUSTER_SETTINGS.name), value=rows)

        return await self._queries.answer(request.options, [_WATCH], read)

    async def for_node(self, _: CallContext, request: ClientSettingsRequest) -> NodeGrants:
        """Return a namespace's grants."""

        def read(state: Snapshot) -> Found:
            known_node(state, request.node_id, request.secret_id)
            rows = [grant for grant in grants(state) if grant.namespace == namespace_of(request)]
            return Found(index=state.table_index(CLUSTER_SETTINGS.name), value=rows)

        result = await self._queries.find(request.options, [_WATCH], read)
        namespace = self._core.snapshot().namespace(namespace_of(request))
        is_team = namespace is None or namespace.team is not None
        return NodeGrants(index=result.index, grants=result.value, is_team=is_team)

    async def grant(self, context: CallContext, request: calls.Write) -> Answer:
        """Store a grant. The stack does not have to exist yet."""
        state, grant = self._core.snapshot(), self._parse(context, request)
        if not re.fullmatch(r"\w[\w.-]{0,127}", grant.stack) or is_preview(grant.stack):
            raise InvalidRequestError(
                f"cannot grant to {grant.stack[:128]!r}: name one stack that is not a preview"
            )
        if error := access_error(grant.access):
            raise InvalidRequestError(error)
        if len(grants(state)) >= MAX_GRANTS:
            raise InvalidRequestError(f"a cluster can have {MAX_GRANTS} grants; revoke one first")
        row = StoredSetting(name=grant_key(grant), value=msgspec.json.encode(grant).decode())
        command = ClusterSettingsWrite(rows=[row], cas=settings_index(state))
        answer = await commit(self._core, command, request.options)
        log.info("granted host access", grant=row.name, accessor=context.principal.accessor_id)
        return answer

    async def revoke(self, context: CallContext, request: calls.Write) -> Answer:
        """Delete a grant."""
        state, key = self._core.snapshot(), grant_key(self._parse(context, request))
        if state.rows(CLUSTER_SETTINGS).get(key) is None:
            raise NotFoundError("grant not found; see `nomadpy stack grants`")
        command = ClusterSettingsWrite(rows=[], deleted=[key], cas=settings_index(state))
        answer = await commit(self._core, command, request.options)
        log.info("revoked host access", grant=key, accessor=context.principal.accessor_id)
        return answer

    def _parse(self, context: CallContext, request: calls.Write) -> Grant:
        stack, _, access = request.id.partition("/")
        return Grant(
            namespace=namespace_of(request),
            stack=stack,
            access=access,
            granted_by=context.principal.name,
            create_time=self._core.clock.now_ns(),
        )
