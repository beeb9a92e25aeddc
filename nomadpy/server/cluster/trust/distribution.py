"""Send the trust bundle to agents, and record the certificates that they connect with.

Only the server that holds a connection sees its certificate. It collects what it sees and sends it to the leader in
batches. Until the log has format 10, the records wait in memory.
"""

import asyncio
import itertools

from msgspec.structs import replace

from nomadpy.fsm import commands
from nomadpy.models import calls
from nomadpy.models.cluster.trust import (
    AgentCertificate,
    AgentCertificates,
    TlsReport,
    TrustSyncReply,
    TrustSyncRequest,
)
from nomadpy.models.envelope import Answer
from nomadpy.rpc.dispatch import CallContext, Handler
from nomadpy.rpc.methods import nodes
from nomadpy.rpc.methods import trust as methods
from nomadpy.rpc.revocation_gate import PeerGate
from nomadpy.runtime import logs
from nomadpy.runtime.errors import InvalidRequestError, NoLeaderError, NomadError, NotFoundError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.runtime.event_loop.ticks import next_tick
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.kernel.endpoint_base import Services, done
from nomadpy.state import schema
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.schema import TRUST
from nomadpy.state.tables.trust import bundle_of, merged, trust_state

log = logs.get(__name__)

MAX_WAIT_S = 60.0
MAX_REPORT_CHARS = 16 * 1024
BATCH = 500
BATCH_DELAY_S = 0.1
CHECK_S = 2.0
CALL_S = 10.0


class TrustDistribution:
    """Keeps this server's gate up to date and serves Cluster.SyncTrust. Create it before the handlers of Node.*."""

    def __init__(self, services: Services, gate: PeerGate) -> None:
        self._core = services.core
        self._router = services.router
        self._members = services.members
        self._gate = gate
        self._version = 0
        self._pending: dict[str, AgentCertificate] = {}
        self._has_pending = asyncio.Event()
        self._changed = asyncio.Event()
        services.router.register(methods.SYNC, self.sync)
        services.router.register(methods.RECORD, self.record)
        services.router.surround(nodes.ATTACH, self._attach)
        services.core.store.subscribe(self._follow, [TRUST.name])
        gate.subscribe(self._wake_callers)
        self._follow(None)

    async def sync(self, context: CallContext, request: TrustSyncRequest) -> TrustSyncReply:
        """Note the caller's report if it has one, then wait for a newer bundle.

        Raises NoLeaderError for a report that this server cannot pass on, so that the agent tries another.
        """
        if request.report and context.connection and self._core.raft.leader is None:
            raise NoLeaderError
        unknown_node = request.report is not None and not self._note_report(context, request)
        if self._gate.bundle.version <= request.version and request.wait_s > 0:
            await wait_at_most(self._changed, min(request.wait_s, MAX_WAIT_S))
        bundle = self._gate.bundle
        if bundle.version > request.version:
            if context.peer.role != "server":
                bundle = replace(bundle, client_keys=None)
            return TrustSyncReply(bundle=bundle, unknown_node=unknown_node)
        return TrustSyncReply(unknown_node=unknown_node)

    async def record(self, _: CallContext, request: AgentCertificates) -> Answer:
        """On the leader: store what a server has seen."""
        await self._core.propose(commands.AgentCertificatesUpsert(seen=request.seen))
        return done()

    async def run(self) -> None:
        """Work until canceled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._send_records(), name="certificate-records")
            tasks.create_task(self._watch_leader(), name="trust-without-leader")

    # -- the bundle ---------------------------------------------------------------------------------------

    def _follow(self, _changes: ChangeSet | None) -> None:
        snapshot = self._core.snapshot()
        version = trust_state(snapshot).version
        if version != self._version:
            self._version = version
            self._gate.update(bundle_of(snapshot))

    def _wake_callers(self) -> None:
        changed, self._changed = self._changed, asyncio.Event()
        changed.set()

    async def _watch_leader(self) -> None:
        while True:
            await next_tick(CHECK_S)
            if self._core.raft.leader is not None or self._gate.bundle.server_keys is None:
                continue
            # The leader may have joined while this server was offline, and is then rejected for its unknown key.
            request = TrustSyncRequest(version=self._gate.bundle.version)
            for address in self._members.other_addresses():
                try:
                    reply = await self._router.call_at(address, methods.SYNC, request)
                except NomadError as error:
                    log.debug(
                        "failed to fetch the trust bundle from a server",
                        address=address,
                        error=error.message,
                    )
                else:
                    if reply.bundle is not None:
                        self._gate.update(reply.bundle)

    # -- records ------------------------------------------------------------------------------------------

    def _note_report(self, context: CallContext, request: TrustSyncRequest) -> bool:
        """Return False if the node is not registered yet."""
        report, settings = request.report, self._core.settings
        if len(repr(report)) > MAX_REPORT_CHARS:
            raise InvalidRequestError(
                f"the TLS report is longer than {MAX_REPORT_CHARS} characters"
            )
        keys = {context.peer.key: context.peer.not_after_ns}
        if context.connection is None:
            keys = {request.key: request.not_after_ns}
            self._note(
                AgentCertificate(
                    id=settings.id,
                    role="server",
                    name=settings.name,
                    key=request.key,
                    keys=keys,
                    report=report,
                )
            )
        if request.node_id:
            try:
                node = known_node(self._core.snapshot(), request.node_id, request.secret_id)
            except NotFoundError:
                return False
            self._note_node(node.id, node.name, keys, report)
        return True

    async def _attach(
        self,
        attach: Handler[calls.NodeAttach, calls.IndexReply],
        context: CallContext,
        request: calls.NodeAttach,
    ) -> calls.IndexReply:
        """Older clients send no report, but can still be revoked."""
        reply = await attach(context, request)
        if (node := self._core.snapshot().node(request.node_id)) is not None:
            self._note_node(node.id, node.name, {context.peer.key: context.peer.not_after_ns}, None)
        return reply

    def _note_node(
        self, node_id: str, name: str, keys: dict[str, int], report: TlsReport | None
    ) -> None:
        (key,) = keys
        self._note(
            AgentCertificate(
                id=node_id, role="client", name=name, key=key, keys=keys, report=report
            )
        )

    def _note(self, seen: AgentCertificate) -> None:
        if not seen.key:
            return
        known = self._core.snapshot().rows(schema.AGENT_CERTIFICATES).get(seen.id)
        waiting = self._pending.get(seen.id)
        if waiting is not None or merged(known, seen) != known:
            self._pending[seen.id] = merged(waiting, seen)
            self._has_pending.set()

    async def _send_records(self) -> None:
        while True:
            await self._has_pending.wait()
            await asyncio.sleep(BATCH_DELAY_S)
            batch = list(itertools.islice(self._pending.values(), BATCH))
            try:
                await self._router.call(
                    methods.RECORD, AgentCertificates(seen=batch), timeout_s=CALL_S
                )
            except NomadError as error:
                log.debug("failed to record certificates; retrying", error=error.message)
                await asyncio.sleep(CHECK_S / 4)
                continue
            for record in batch:
                if self._pending[record.id] is record:
                    del self._pending[record.id]
            if not self._pending:
                self._has_pending.clear()
