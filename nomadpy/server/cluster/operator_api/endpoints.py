"""Operator.*, System.*, Status.* and server-to-server RPCs."""

from typing import Any, Protocol

import msgspec

from nomadpy.fsm import commands
from nomadpy.models import calls
from nomadpy.models.cluster.operator import (
    SCHEDULER_ALGORITHMS,
    AgentMember,
    RaftConfiguration,
    RaftServer,
    SchedulerConfigurationResponse,
    SchedulerSetConfigurationResponse,
    ServerEndpoint,
    ServerEndpoints,
)
from nomadpy.models.envelope import Answer
from nomadpy.models.quotas import usage
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import operator, servers, status
from nomadpy.runtime.errors import InvalidRequestError, NotLeaderError
from nomadpy.server.cluster.operator_api.cluster_capacity import cluster_capacity
from nomadpy.server.kernel.endpoint_base import Services, done, written
from nomadpy.server.kernel.members import Member
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.workloads.garbage_collection.collector import Garbage
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.watch import Key
from nomadpy.version import revision

SERF_PROTOCOL = {"ProtocolMin": 1, "ProtocolMax": 5, "ProtocolCur": 2}


class OtherRegions(Protocol):
    """The regions that this one is federated with."""

    def regions(self) -> list[str]:
        """Return the names of all regions, including this one."""
        ...

    def all(self) -> list[Member]:
        """Return the servers of the other regions."""
        ...


class Operators:
    """RPC handlers."""

    def __init__(self, services: Services, other_regions: OtherRegions | None = None) -> None:
        self.other_regions = other_regions
        self._core = services.core
        self._queries = services.queries
        self._members = services.members
        self._duties = services.duties
        register = services.router.register
        register(status.LEADER, self.leader)
        register(status.PEERS, self.peers)
        register(status.SERVERS, self.api_servers)
        register(status.MEMBERS, self.member_list)
        register(status.REGIONS, self.regions)
        register(operator.RAFT_CONFIGURATION, self.raft_configuration)
        register(operator.AUTOPILOT_CONFIGURATION, self.autopilot)
        register(operator.SET_AUTOPILOT_CONFIGURATION, self.set_autopilot)
        register(operator.SCHEDULER_CONFIGURATION, self.scheduler)
        register(operator.SET_SCHEDULER_CONFIGURATION, self.set_scheduler)
        register(operator.LOOPS, self.loops)
        register(operator.CAPACITY, self.capacity)
        register(operator.GARBAGE_COLLECT, self.collect_garbage)
        register(operator.RECONCILE_SUMMARIES, self.reconcile_summaries)
        register(servers.HELLO, self.hello)
        register(servers.READ_INDEX, self.read_index)

    async def loops(self, _: CallContext, _request: calls.Read) -> Answer:
        """Return each leader duty's most recent activity."""
        return written(self._duties.loops())

    async def capacity(self, _: CallContext, request: calls.Read) -> Answer:
        """Return the cluster's total and allocated capacity."""

        def read(snapshot: Snapshot) -> Found:
            allocated = usage.merged(
                snapshot.use_of(namespace.name) for namespace in snapshot.namespaces()
            )
            return Found(
                index=snapshot.table_index("nodes", "allocs"),
                value=cluster_capacity(snapshot.nodes(), allocated),
            )

        watched: list[Key] = [("table", "nodes"), ("table", "allocs")]
        return await self._queries.answer(request.options, watched, read)

    # -- status -------------------------------------------------------------------------------------------

    async def leader(self, _: CallContext, _request: calls.Read) -> Answer:
        """The leader's RPC address, "" when there is none."""
        leader = self._core.raft.leader
        return written(leader.address if leader is not None else "")

    async def peers(self, _: CallContext, _request: calls.Read) -> Answer:
        """The RPC addresses of the Raft servers."""
        return written([server.rpc for server in self._members.configuration])

    async def api_servers(self, _: CallContext, _request: calls.Read) -> Answer:
        """List the API addresses of the Raft servers, including those that are down."""
        settings = self._core.settings
        advertised = {member.hello.id: member.hello.http for member in self._members.all()}
        # A server that has been down since this one started probably has the same API port.
        port = settings.http_address.rpartition(":")[2]
        endpoints = [
            ServerEndpoint(
                id=server.id,
                address=advertised.get(server.id) or f"{server.rpc.rpartition(':')[0]}:{port}",
            )
            for server in self._members.configuration
        ]
        return written(
            ServerEndpoints(
                region=settings.region,
                address=settings.http_address,
                has_leader=self._core.raft.leader is not None,
                servers=endpoints,
            )
        )

    async def regions(self, _: CallContext, _request: calls.Read) -> Answer:
        """List this region and the federated ones."""
        others = self.other_regions
        return written(others.regions() if others else [self._core.settings.region])

    async def member_list(self, _: CallContext, _request: calls.Read) -> Answer:
        """All servers, as /v1/agent/members shows them."""
        settings = self._core.settings
        remote = self.other_regions.all() if self.other_regions else []
        body = {
            "ServerName": settings.name,
            "ServerRegion": settings.region,
            "ServerDC": settings.datacenter,
            "Members": [agent_member(m) for m in (*self._members.all(), *remote)],
        }
        return written(body)

    async def raft_configuration(self, _: CallContext, request: calls.Read) -> Answer:
        """Return the Raft peers and the leader. A stale read uses this server's view.

        A removed server still has its old configuration, and must not report it as current.
        """
        if not request.options.allow_stale:
            await self._queries.consistent()
        leader = self._core.raft.leader
        region = self._core.settings.region
        servers = [
            RaftServer(
                id=server.id,
                node=f"{server.name}.{region}",
                address=server.address,
                leader=leader is not None and leader.id == server.id,
                voter=votes,
                raft_protocol="3",
            )
            for server, votes in self._core.raft.peers()
        ]
        index = self._core.raft.configuration_index
        return written(RaftConfiguration(servers=servers, index=index))

    # -- autopilot ----------------------------------------------------------------------------------------

    async def autopilot(self, _: CallContext, request: calls.Read) -> Answer:
        """The autopilot settings."""

        def read(snapshot: Snapshot) -> Found:
            return Found(index=0, value=snapshot.autopilot_config())

        response = await self._queries.answer(request.options, [("table", "autopilot")], read)
        return Answer(body=response.body)

    async def set_autopilot(self, _: CallContext, request: calls.AutopilotConfigWrite) -> Answer:
        """Store autopilot settings."""
        applied = await self._core.propose(
            commands.AutopilotConfigSet(config=request.config, cas=request.cas),
            request_id=request.options.request_id,
        )
        return written(applied.value is not False)

    # -- scheduler ----------------------------------------------------------------------------------------

    async def scheduler(self, _: CallContext, request: calls.Read) -> Answer:
        """The cluster's scheduler settings."""

        def read(snapshot: Snapshot) -> Found:
            config = snapshot.scheduler_config()
            value = SchedulerConfigurationResponse(
                scheduler_config=config, index=config.modify_index, known_leader=True
            )
            return Found(index=config.modify_index, value=value)

        return await self._queries.answer(request.options, [("table", "scheduler_config")], read)

    async def set_scheduler(self, _: CallContext, request: calls.SchedulerConfigWrite) -> Answer:
        """Store scheduler settings; with a check-and-set index, only when that is current."""
        config = request.config
        if not config.scheduler_algorithm:
            config = msgspec.structs.replace(config, scheduler_algorithm="binpack")
        if config.scheduler_algorithm not in SCHEDULER_ALGORITHMS:
            raise InvalidRequestError(f"invalid scheduler algorithm: {config.scheduler_algorithm}")
        applied = await self._core.propose(
            commands.SchedulerConfigSet(config=config, cas=request.cas),
            request_id=request.options.request_id,
        )
        return written(
            SchedulerSetConfigurationResponse(
                updated=applied.value is not False, index=applied.index
            ),
            applied.index,
        )

    # -- system -------------------------------------------------------------------------------------------

    async def collect_garbage(self, _: CallContext, _request: calls.Write) -> Answer:
        """Run garbage collection now."""
        await self._duties.of(Garbage).sweep(force=True)
        return done()

    async def reconcile_summaries(self, _: CallContext, request: calls.Write) -> Answer:
        """Recompute every job summary."""
        await self._core.propose(
            commands.ReconcileSummaries(), request_id=request.options.request_id
        )
        return done()

    # -- between servers ----------------------------------------------------------------------------------

    async def hello(self, _: CallContext, request: calls.ServerHello) -> calls.ServerHelloReply:
        """Handle another server's hello."""
        return self._members.handle_hello(request)

    async def read_index(self, _: CallContext, _request: calls.IndexRequest) -> calls.IndexReply:
        """Return an index that covers every acknowledged write. Only a confirmed leader can provide
        it.
        """
        if not self._core.raft.is_leader:
            raise NotLeaderError("this server is not the leader", leader_address="")
        return calls.IndexReply(index=await self._core.raft.read_index())


def agent_member(member: Member) -> AgentMember:
    """Return a server in the gossip member format that API clients expect."""
    hello = member.hello
    host, _, port = hello.rpc.rpartition(":")
    tags: dict[str, Any] = {
        "role": "nomad",
        "region": hello.region,
        "dc": hello.datacenter,
        "id": hello.id,
        "rpc_addr": host,
        "port": port,
        "expect": str(hello.expect),
        "vsn": "1",
        "raft_vsn": "3",
        "build": hello.version,
        "revision": revision(hello.build),
    }
    if hello.expect == 1:
        tags["bootstrap"] = "1"
    return AgentMember(
        name=f"{hello.name}.{hello.region}",
        addr=host,
        port=int(port),
        tags=tags,
        status=member.status,
        protocol_min=SERF_PROTOCOL["ProtocolMin"],
        protocol_max=SERF_PROTOCOL["ProtocolMax"],
        protocol_cur=SERF_PROTOCOL["ProtocolCur"],
        delegate_min=2,
        delegate_max=5,
        delegate_cur=4,
    )
