"""Operator.* and Server.*: Raft membership and server health."""

import msgspec

from nomadpy.models import calls
from nomadpy.models.cluster.operator import OperatorHealthReply, ServerHealth
from nomadpy.models.envelope import Answer
from nomadpy.models.gotime import from_ns
from nomadpy.raft.config import PeerSpec
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import operator, servers
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, NotFoundError
from nomadpy.server.cluster.peers.autopilot import Autopilot
from nomadpy.server.cluster.peers.missing import missing_servers
from nomadpy.server.cluster.peers.state_check import StateCheck
from nomadpy.server.kernel.endpoint_base import Services, done, written


class Quorum:
    """RPC handlers."""

    def __init__(self, services: Services, autopilot: Autopilot, check: StateCheck) -> None:
        self._core = services.core
        self._members = services.members
        self._autopilot = autopilot
        self._check = check
        register = services.router.register
        register(operator.REMOVE_PEER, self.remove_peer)
        register(operator.TRANSFER_LEADERSHIP, self.transfer_leadership)
        register(operator.AUTOPILOT_HEALTH, self.health)
        register(servers.LEAVE, self.leave)

    async def remove_peer(self, _: CallContext, request: calls.Write) -> Answer:
        """Permanently remove the server given by `id` or flags["address"].

        Raises NotFoundError, or ConflictError if the remaining servers would lack a quorum.
        """
        peer = self._find(request.id, request.flags.get("address", ""))
        if not self._autopilot.majority_stays_without(peer.id):
            raise ConflictError(
                f"removing {peer.name} ({peer.id}) would leave the cluster without a quorum; "
                "start the other servers or add new ones first"
            )
        await self._core.raft.remove_server(peer.id)
        return done()

    async def transfer_leadership(self, _: CallContext, request: calls.Write) -> Answer:
        """Hand leadership to the server named by `id` or by flags["address"]."""
        peer = self._find(request.id, request.flags.get("address", ""))
        local_id = self._core.settings.id
        raft = self._core.raft
        before = next((p for p, _ in raft.peers() if p.id == local_id), peer)
        if peer.id != local_id:
            await raft.transfer_leadership(peer.id)
        body = {
            "From": {"ID": before.id, "Address": before.address},
            "To": {"ID": peer.id, "Address": peer.address},
            "Noop": peer.id == local_id,
            "Err": None,
        }
        return written(body)

    async def leave(self, _: CallContext, request: calls.Write) -> Answer:
        """Let a server leave gracefully. It can rejoin with the same ID."""
        if len(self._core.raft.peers()) < 2:
            raise InvalidRequestError("cannot remove the last server")
        await self._core.raft.remove_server(request.id, final=False)
        return done()

    async def health(self, _: CallContext, _request: calls.Read) -> Answer:
        """Return server health as this server sees it. Only the leader knows each follower's log
        position.
        """
        core = self._core
        raft, leader = core.raft, core.raft.leader
        self._autopilot.refresh()
        servers: list[ServerHealth] = []
        for peer, votes in raft.peers():
            member = self._members.by_id(peer.id)
            alive = member is not None and member.status == "alive"
            hello = member.hello if member is not None else None
            progress = raft.progress(peer.id)
            healthy_s = self._autopilot.healthy_for(peer.id)
            healthy = healthy_s is not None if raft.is_leader else alive
            # A server with a diverged state is unhealthy, however quickly it responds.
            healthy = healthy and peer.id not in self._check.verdict.odd
            if progress is not None:
                silent_s = progress[1]
            elif member is not None and not alive:
                silent_s = core.clock.monotonic() - member.seen
            else:
                silent_s = 0.0
            servers.append(
                ServerHealth(
                    id=peer.id,
                    name=f"{peer.name}.{core.settings.region}",
                    address=peer.address,
                    serf_status=member.status if member is not None else "failed",
                    version=hello.version if hello is not None else "",
                    leader=leader is not None and leader.id == peer.id,
                    last_contact=f"{silent_s * 1000:.0f}ms" if silent_s else "0s",
                    last_term=hello.raft_term if hello is not None else 0,
                    last_index=progress[0]
                    if progress is not None
                    else (hello.raft_index if hello is not None else 0),
                    healthy=healthy,
                    voter=votes,
                    stable_since=from_ns(core.clock.now_ns() - int((healthy_s or 0.0) * 1e9)),
                )
            )
        voters = [s for s in servers if s.voter]
        live = sum(s.healthy for s in voters)
        peer_ids = {server.id for server in servers}
        gone = self._members.pruned.union(raft.removed)
        missing = missing_servers(core.snapshot(), self._members.all(), peer_ids, gone)
        return written(
            OperatorHealthReply(
                healthy=all(s.healthy for s in servers) and leader is not None,
                failure_tolerance=max(0, live - (len(voters) // 2 + 1)),
                servers=servers,
                leader=leader.id if leader is not None else "",
                voters=[s.id for s in voters],
                missing_servers=missing or msgspec.UNSET,
            )
        )

    def _find(self, server_id: str, address: str) -> PeerSpec:
        if bool(server_id) == bool(address):
            raise InvalidRequestError("specify the server by ID or by address, not both")
        for peer, _ in self._core.raft.peers():
            if peer.id == server_id or peer.address == address:
                return peer
        label = f'id "{server_id}"' if server_id else f'address "{address}"'
        raise NotFoundError(
            f"{label} was not found in the Raft configuration; list the servers with `nomadpy "
            "operator raft list-peers`"
        )
