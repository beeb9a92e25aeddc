"""Cluster.Revoke and Cluster.ListRevocations: manage certificate revocations."""

from nomadpy.fsm import commands
from nomadpy.models import calls
from nomadpy.models.cluster.trust import (
    Revocation,
    RevocationResponse,
    RevocationStub,
    RevocationWrite,
)
from nomadpy.models.envelope import Answer
from nomadpy.models.gotime import from_ns
from nomadpy.rpc.dispatch import CallContext, Handler
from nomadpy.rpc.methods import nodes
from nomadpy.rpc.methods import trust as methods
from nomadpy.runtime import logs
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, PermissionDeniedError
from nomadpy.server.cluster.trust import revocation_rules
from nomadpy.server.cluster.trust.agents import Agent, agents_of, servers_of
from nomadpy.server.kernel.endpoint_base import Services, written
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.state import schema
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.tables.trust import is_revoked, revocations

log = logs.get(__name__)


class Revocations:
    """Revocation handlers. Create them before the Node.* handlers, because they guard node
    registration.
    """

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._members = services.members
        self._queries = services.queries
        services.router.register(methods.REVOKE, self.revoke)
        services.router.register(methods.LIST_REVOCATIONS, self.list_all)
        services.router.surround(nodes.REGISTER, self._register)

    async def list_all(self, _: CallContext, request: calls.Read) -> Answer:
        """All revocations, oldest first."""
        table = schema.REVOCATIONS.name

        def read(snapshot: Snapshot) -> Found:
            return Found(
                index=snapshot.table_index(table), value=list(map(_stub, revocations(snapshot)))
            )

        return await self._queries.answer(request.options, [("table", table)], read)

    async def revoke(self, _: CallContext, write: RevocationWrite) -> Answer:
        """Revoke an agent and remove it from the cluster, or revoke a user certificate. Every step can be repeated."""
        core, request = self._core, write.request
        if sum(map(bool, (request.node, request.certificate, request.serial))) != 1:
            raise InvalidRequestError("specify exactly one of Node, Certificate and Serial")
        await self._queries.consistent()
        snapshot = core.snapshot()
        agents = agents_of(snapshot, servers_of(self._members))
        if request.node:
            revoked = revocation_rules.for_node(
                request.node,
                agents,
                revocations(snapshot),
                region=core.settings.region,
                force=request.force,
            )
        else:
            revoked = [
                revocation_rules.for_certificate(request.certificate, request.serial, agents)
            ]
        # First, because a leader that is to be revoked has to hand over while it can still reach the others.
        await self._remove_servers([entry for entry in revoked if entry.kind == "server"])
        applied = await core.propose(commands.CertificatesRevoke(revocations=revoked))
        for entry in revoked:
            log.warning("certificate revoked", kind=entry.kind, id=entry.id, name=entry.name)
            await self._purge_node(entry.id)
        ids = {entry.id for entry in revoked}
        stored = [_stub(entry) for entry in revocations(core.snapshot()) if entry.id in ids]
        response = RevocationResponse(revoked=stored, warnings=self._warnings(revoked, agents))
        return written(response, applied.index)

    async def _remove_servers(self, revoked: list[Revocation]) -> None:
        raft, servers = self._core.raft, servers_of(self._members)
        leaving = [entry for entry in revoked if entry.id in servers]
        if not leaving:
            return
        ids = {server.id for server in leaving}
        voters = [peer.id for peer, votes in raft.peers() if votes and peer.id not in ids]
        if sum(servers[voter][1] for voter in voters) <= len(voters) // 2:
            raise ConflictError(
                f"revoking {', '.join(server.name for server in leaving)} would leave the cluster "
                "without a quorum. Start the other servers, or add one with `nomadpy cluster "
                "token create -server` and wait until it becomes a voter"
            )
        for server in leaving:
            await raft.remove_server(server.id)

    async def _purge_node(self, node_id: str) -> None:
        core = self._core
        snapshot = core.snapshot()
        if (node := snapshot.node(node_id)) is not None:
            evaluations = new_evaluations.for_node(
                snapshot, node, entropy=core.entropy, now_ns=core.clock.now_ns()
            )
            await core.propose(commands.NodeDeregister(node_ids=[node_id], evaluations=evaluations))

    def _warnings(self, revoked: list[Revocation], agents: list[Agent]) -> list[str]:
        core = self._core
        snapshot, kinds = core.snapshot(), {entry.kind for entry in revoked}
        reports = {
            agent.id: agent.certificate and agent.certificate.report
            for agent in agents
            if agent.online
        }
        warnings = []
        if "server" in kinds:
            has_ca = snapshot.node_authority() is not None
            warnings.append(
                "A server holds every ACL token, the root keys"
                + (" and the CA key" if has_ca else "")
                + '. If it was stolen, replace them now: follow "Revoke a stolen server" on the manual\'s certificates page.'
            )
        if "certificate" in kinds and not any(
            report and report.verifies_users for report in reports.values()
        ):
            warnings.append(
                "No agent sets tls.verify_https_client, so the HTTP API does not require "
                "certificates. Delete the user's ACL tokens too."
            )
        if kinds != {"certificate"} and any(
            token.expires_ns > core.clock.now_ns() for token in snapshot.join_tokens()
        ):
            warnings.append(
                "Some join tokens are still valid. Delete any that this host has seen: nomadpy cluster token list"
            )
        if core.settings.federated_regions:
            warnings.append(
                "Revocations apply to one region. Run `nomadpy cluster revoke -region REGION` with this certificate "
                f"for each of: {', '.join(core.settings.federated_regions)}."
            )
        return warnings

    async def _register(
        self,
        register: Handler[calls.NodeRegister, calls.NodeReply],
        context: CallContext,
        request: calls.NodeRegister,
    ) -> calls.NodeReply:
        if is_revoked(self._core.snapshot(), request.node.id):
            raise PermissionDeniedError(
                f"node {request.node.id} has been revoked. Reinstall the host and join it as a new node"
            )
        return await register(context, request)


def _stub(revocation: Revocation) -> RevocationStub:
    return RevocationStub(
        id=revocation.id,
        kind=revocation.kind,
        name=revocation.name,
        serial=revocation.serial,
        keys=list(revocation.keys),
        revoke_time=from_ns(revocation.create_time),
        create_index=revocation.create_index,
    )
