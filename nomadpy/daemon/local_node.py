"""Implement api/local.py using the server and client in this process.

The server's code is imported where it is used, because a client does not load it.
"""

import asyncio
import hmac
import os
import platform
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from nomadpy.agent.servers.server_list import ServerList
from nomadpy.config.model import Config
from nomadpy.daemon.diagnostics.agent_self import shown_config
from nomadpy.daemon.diagnostics.debug_endpoints import profile
from nomadpy.daemon.settings import rpc_address, with_port
from nomadpy.models.access.acl_requests import ACLToken, AdminTokenRequest
from nomadpy.models.calls import ServerAddress
from nomadpy.models.cluster.agent import SchedulerWorkerConfig, SchedulerWorkers
from nomadpy.models.cluster.operator import AgentHealth, AgentHealthResponse, AgentMember
from nomadpy.pki.address_proof import address_proof
from nomadpy.runtime.errors import (
    InvalidRequestError,
    NomadError,
    PermissionDeniedError,
    UnreachableError,
)
from nomadpy.runtime.metrics import Registry
from nomadpy.server.kernel.settings import SCHEDULER_TYPES

if TYPE_CHECKING:
    from nomadpy.agent.agent import Agent
    from nomadpy.daemon.setup.server_process import ServerProcess
    from nomadpy.server.server import Server

LOG_STORE = "nomadpy-segments"
_GO_ARCH = {"x86_64": "amd64", "aarch64": "arm64"}
_GOSSIP_ONLY = (
    "coordinate_resets",
    "event_queue",
    "event_time",
    "intent_queue",
    "member_time",
    "query_queue",
    "query_time",
)


class LocalNode:
    """Provides information that only this agent has."""

    def __init__(
        self,
        config: Config,
        metrics: Registry,
        *,
        server: ServerProcess | None,
        agent: Agent | None,
        servers: ServerList | None,
        http: str,
        rpc: str,
        reload: Callable[[], str],
    ) -> None:
        """http, rpc: the advertised addresses. reload: see `reload`."""
        self._reload = reload
        self._config = config
        self._metrics = metrics
        self._server = server
        self._agent = agent
        self._servers = servers
        self._http = http
        self._rpc = rpc

    @property
    def region(self) -> str:
        """The node's region."""
        return self._config.region

    @property
    def node_id(self) -> str:
        """The agent's node ID, "" without one."""
        return self._agent.node_id if self._agent is not None else ""

    @property
    def is_server(self) -> bool:
        """Whether a server runs here."""
        return self._server is not None

    @property
    def metrics(self) -> Registry:
        """Return this process's metrics."""
        return self._metrics

    def config(self) -> dict[str, Any]:
        """The effective configuration without secrets."""
        return shown_config(self._config, self._http, self._rpc)

    def stats(self) -> dict[str, dict[str, str]]:
        """Return statistics by component, as strings under Nomad's names."""
        stats = {"runtime": _runtime()}
        if self._server is not None:
            stats["raft"] = self._raft()
            stats["nomad"] = self._nomad()
            stats["serf"] = self._serf()
            stats["state_check"] = self._server.server.state_check.stats()
            if self._config.other_regions:
                stats["regions"] = self._server.server.federation.stats()
            if self._server.server.snapshots is not None:
                stats["snapshot_agent"] = self._server.server.snapshots.stats()
        if self._agent is not None:
            stats["client"] = {**self._agent.stats(), "known_servers": ",".join(self.servers())}
        return stats

    def _nomad(self) -> dict[str, str]:
        assert self._server is not None
        raft = self._server.raft
        leader = raft.leader
        return {
            "server": "true",
            "leader": str(raft.is_leader).lower(),
            "leader_addr": leader.address if leader is not None else "",
            "bootstrap": str(self._config.server.bootstrap_expect == 1).lower(),
            "known_regions": str(len(self._server.server.federation.peers.regions())),
            "log_format": str(self._server.store.snapshot().log_format()),
            "log_formats": "-".join(map(str, self._server.server.settings.log_formats)),
        }

    def _raft(self) -> dict[str, str]:
        assert self._server is not None
        raft = self._server.raft
        servers = " ".join(
            f"{{Suffrage:{'Voter' if votes else 'Nonvoter'} ID:{peer.id} Address:{peer.address}}}"
            for peer, votes in raft.peers()
        )
        return {
            # Its loop and disk sync counts are exposed as metrics.
            **{k: v for k, v in raft.stats().items() if k not in ("rounds", "syncs")},
            "last_contact": "0" if raft.is_leader else raft.stats()["last_contact"],
            "latest_configuration": f"[{servers}]",
            "latest_configuration_index": str(raft.core.history.last_change_index),
            "logstore_backend": LOG_STORE,
            "protocol_version": "3",
            "protocol_version_min": "3",
            "protocol_version_max": "3",
            "snapshot_version_min": "1",
            "snapshot_version_max": "1",
        }

    def _serf(self) -> dict[str, str]:
        """Return membership under Nomad's Serf names. Gossip-only statistics are 0."""
        assert self._server is not None
        members = self._server.server.members.all()
        return {
            "members": str(len(members)),
            "failed": str(sum(m.status == "failed" for m in members)),
            "left": str(sum(m.status == "left" for m in members)),
            "encrypted": str(self._config.tls.rpc).lower(),
            "health_score": "0",
            **dict.fromkeys(_GOSSIP_ONLY, "0"),
        }

    def member(self) -> AgentMember:
        """This server as a member; an empty one without a server."""
        if self._server is None:
            return AgentMember()
        from nomadpy.server.cluster.operator_api.endpoints import agent_member
        from nomadpy.server.kernel.members import Member

        return agent_member(Member(self._server.server.members.me(), 0.0))

    async def health(self) -> AgentHealthResponse:
        """Return the health of this agent's components."""
        server = client = None
        if self._server is not None:
            known = self._server.raft.leader is not None
            server = AgentHealth(ok=known, message="ok" if known else "no cluster leader")
            if self._server.raft.is_replaying:
                server = AgentHealth(ok=False, message="replaying the Raft log")
        if self._agent is not None:
            known = bool(self._server is not None or self.servers())
            client = AgentHealth(ok=known, message="ok" if known else "no known servers")
        return AgentHealthResponse(server=server, client=client)

    def registration(self) -> AgentHealth:
        """Whether the servers accepted the client's last heartbeat."""
        assert self._agent is not None
        problem = self._agent.registration.problem
        return AgentHealth(ok=not problem, message=problem or "ok")

    def servers(self) -> list[str]:
        """The servers that the agent knows."""
        if self._servers is not None:
            return self._servers.ordered()
        if self._server is not None:
            return [s.rpc for s in self._server.server.members.addresses()]
        return []

    def set_servers(self, addresses: list[str]) -> None:
        """Replace the servers that the agent talks to."""
        if not addresses:
            raise InvalidRequestError("missing server addresses")
        if self._servers is None:
            raise InvalidRequestError(
                "this client always uses the server running in the same agent"
            )
        port = self._config.ports.rpc
        self._servers.update([ServerAddress(name="", rpc=with_port(a, port)) for a in addresses])

    async def authorize_admin(self, request: AdminTokenRequest) -> ACLToken:
        """Check and record root's request for a management token."""
        from nomadpy.daemon.admin_access import authorize_admin

        return await asyncio.to_thread(authorize_admin, self._config, request)

    def accept_announcement(self, address: str, proof: str) -> None:
        """Try a server that announced its own address first (announcer.py)."""
        agent, servers = self._agent, self._servers
        secret = agent.credentials()[1] if agent is not None else ""
        expected = address_proof(secret, address).encode()
        if not secret or not hmac.compare_digest(expected, proof.encode(errors="replace")):
            raise PermissionDeniedError
        if agent is not None and servers is not None:
            servers.prefer(address)
            agent.registration.request_reregistration()

    async def join(self, addresses: list[str]) -> int:
        """Contact other servers and return how many responded."""
        if self._server is None:
            raise InvalidRequestError("only servers can join other servers")
        failures: list[str] = []
        joined = 0
        for address in addresses:
            target = rpc_address(address, self._config.ports)
            try:
                await self._server.server.federation.join(target)
            except NomadError as error:
                failures.append(error.message)
            else:
                joined += 1
        if not joined:
            raise UnreachableError("; ".join(failures) or "no addresses to join")
        return joined

    async def force_leave(self, name: str, *, prune: bool) -> None:
        """Mark a server as having left."""
        if self._server is not None:
            self._server.server.members.force_leave(name, prune=prune)

    def schedulers(self) -> SchedulerWorkers:
        """Return this server's scheduler workers: one while it is the leader or plans for the leader."""
        server = self._require_server()
        return SchedulerWorkers(
            server_id=server.settings.member_name,
            schedulers=server.workers.shown() or server.planning.shown(),
        )

    def scheduler_config(self) -> SchedulerWorkerConfig:
        """Return this server's scheduler worker configuration."""
        server = self._require_server()
        from nomadpy.server.workloads.scheduling.worker import shown_types

        settings = server.core.settings
        return SchedulerWorkerConfig(
            server_id=settings.member_name,
            num_schedulers=settings.schedulers,
            enabled_schedulers=shown_types(settings.scheduler_types),
        )

    def set_scheduler_config(self, asked: SchedulerWorkerConfig) -> SchedulerWorkerConfig:
        """Enable or disable the worker and set its job types. Unknown types are ignored."""
        from nomadpy.server.workloads.scheduling.worker import CORE_TYPE

        requested = asked.enabled_schedulers or []
        if asked.num_schedulers < 0 or CORE_TYPE not in requested:
            raise InvalidRequestError("Invalid request")
        self._require_server().workers.configure(
            on=asked.num_schedulers > 0,
            types=[kind for kind in SCHEDULER_TYPES if kind in requested],
        )
        return self.scheduler_config()

    def reload(self) -> str:
        """The same as a SIGHUP."""
        return self._reload()

    @property
    def debug(self) -> bool:
        """The enable_debug setting."""
        return self._config.enable_debug

    def profile(self, name: str) -> bytes:
        """See diagnostics/debug_endpoints.py."""
        return profile(name)

    def _require_server(self) -> Server:
        assert self._server is not None
        return self._server.server


def _runtime() -> dict[str, str]:
    machine = platform.machine()
    return {
        "arch": _GO_ARCH.get(machine, machine),
        "cpu_count": str(os.cpu_count() or 1),
        "goroutines": str(len(asyncio.all_tasks())),
        "kernel.name": platform.system().lower(),
        "max_procs": str(len(os.sched_getaffinity(0))),
        "version": f"python{platform.python_version()}",
    }
