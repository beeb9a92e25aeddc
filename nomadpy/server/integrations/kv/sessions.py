"""Session.*: create, list, renew and destroy sessions. Renewals do not go through the log."""

from typing import Any

import msgspec

from nomadpy.acl.missing_permission import key_refusal
from nomadpy.feature_state.catalog.nodes import client_node
from nomadpy.feature_state.kv import sessions
from nomadpy.feature_state.kv.commands import SessionCreate, SessionInvalidate
from nomadpy.feature_state.kv.schema import SESSIONS
from nomadpy.models import calls
from nomadpy.models.consul.sessions import Session
from nomadpy.models.envelope import Answer
from nomadpy.rpc.authorization import namespace_of
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import kv
from nomadpy.runtime.errors import NotFoundError
from nomadpy.server.integrations.kv.database_keys import check_writer
from nomadpy.server.integrations.kv.session_timers import SessionTimers
from nomadpy.server.integrations.kv.validation import check_session_id, session_of
from nomadpy.server.kernel.endpoint_base import Services, written
from nomadpy.server.kernel.reads.query import Found
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import select
from nomadpy.state.engine.watch import Key

_TABLE = SESSIONS.name


class KVSessions:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        self._timers = services.duties.of(SessionTimers)
        register = services.router.register
        register(kv.LIST_SESSIONS, self.list)
        register(kv.CREATE_SESSION, self.create)
        register(kv.RENEW_SESSION, self.renew)
        register(kv.DESTROY_SESSION, self.destroy)

    async def list(self, _: CallContext, request: calls.Read) -> Answer:
        """See `kv.LIST_SESSIONS`."""
        namespace, node = namespace_of(request), request.flags.get("node", "")
        watched: Key = ("by", _TABLE, "namespace", namespace)
        if request.id:
            check_session_id(request.id)
            watched = ("table", _TABLE, (namespace, request.id))

        def read(snapshot: Snapshot) -> Found:
            rows = snapshot.rows(SESSIONS)
            if request.id:
                candidates = [rows.get((namespace, request.id))]
            else:
                candidates = [*select(rows, "namespace", namespace)]
            results = [
                _wire(session) for session in candidates if session and node in ("", session.node)
            ]
            return Found(index=snapshot.table_index(_TABLE), value=results)

        return await self._queries.answer(request.options, [watched], read)

    async def create(self, _: CallContext, request: calls.SessionCreate) -> Answer:
        """Create a session, and return its ID."""
        session = session_of(request, self._core.entropy.uuid(), namespace_of(request))
        # A new leader may not have applied the node's registration yet.
        await self._queries.consistent()
        applied = await self._core.propose(
            SessionCreate(session=self._on_node(session, request)),
            request_id=request.options.request_id,
        )
        return written({"ID": applied.value}, applied.index)

    async def renew(self, context: CallContext, request: calls.Write) -> Answer:
        """Restart a session's TTL. Raises NotFoundError if the session has ended."""
        check_session_id(request.id)
        # Any later leader is elected after this request arrived, so the full TTL that it grants
        # ends after this one.
        await self._core.raft.read_index()
        name = (namespace_of(request), request.id)
        # Renewing a failed primary's session would prevent the failover.
        self._protect_databases(context, name)
        session = self._core.snapshot().rows(SESSIONS).get(name)
        if session is None or not self._timers.renew(session):
            raise NotFoundError(f"Session id '{request.id}' not found")
        return written([_wire(session)])

    async def destroy(self, context: CallContext, request: calls.Write) -> Answer:
        """End a session. This changes the keys that it holds, so the caller must be able to write them."""
        check_session_id(request.id)
        name = (namespace_of(request), request.id)
        permissions = context.principal.rights
        if context.principal.kind == "workload" or not permissions.allows_key_tree(
            name[0], "", "write"
        ):
            await self._queries.consistent()
            self._protect_databases(context, name)
            for entry in sessions.held_by(self._core.snapshot(), name):
                if not permissions.allows_key(entry.namespace, entry.key, "write"):
                    raise key_refusal("write", entry.namespace, "held by the session")
        applied = await self._core.propose(
            SessionInvalidate(sessions=[name]), request_id=request.options.request_id
        )
        return written(True, applied.index)

    def _protect_databases(self, context: CallContext, session: tuple[str, str]) -> None:
        snapshot = self._core.snapshot()
        held = (entry.key for entry in sessions.held_by(snapshot, session))
        check_writer(snapshot, context.principal.rights, session[0], held)

    def _on_node(self, session: Session, request: calls.SessionCreate) -> Session:
        """Bind a session to the client or server with the requested name, or else to an external node."""
        node = client_node(self._core.snapshot(), request.node)
        if node is not None:
            return msgspec.structs.replace(session, node=node.name, node_id=node.id)
        region = self._core.settings.region
        for peer, _ in self._core.raft.peers():
            if peer.name in (request.node, f"{request.node}.{region}"):
                return msgspec.structs.replace(
                    session, node=request.node, node_id=peer.id, on_server=True
                )
        return msgspec.structs.replace(session, node=request.node)


def _wire(session: Session) -> dict[str, Any]:
    return {
        "ID": session.id,
        "Name": session.name,
        "Node": session.node,
        "LockDelay": session.lock_delay_ns,
        "Behavior": session.behavior,
        "TTL": session.ttl,
        **({"Checks": session.checks} if session.checks else {}),
        "NodeChecks": session.node_checks,
        "ServiceChecks": [{"ID": check_id, "Namespace": ""} for check_id in session.service_checks]
        or None,
        "CreateIndex": session.create_index,
        "ModifyIndex": session.create_index,
    }
