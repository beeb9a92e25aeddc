"""The interface through which the API queries its own agent. Everything else goes through the Caller."""

from typing import Any, Protocol

from nomadpy.models.access.acl_requests import ACLToken, AdminTokenRequest
from nomadpy.models.cluster.agent import SchedulerWorkerConfig, SchedulerWorkers
from nomadpy.models.cluster.operator import AgentHealth, AgentHealthResponse, AgentMember
from nomadpy.runtime.metrics import Registry


class LocalNode(Protocol):
    """An agent's view of itself. No method may wait for the cluster for more than a second."""

    @property
    def region(self) -> str:
        """The region this node belongs to, e.g. global; a request for another one is forwarded."""
        ...

    @property
    def node_id(self) -> str:
        """The id of the client agent on this node; "" when it runs none."""
        ...

    @property
    def is_server(self) -> bool:
        """Whether a server runs on this node."""
        ...

    @property
    def metrics(self) -> Registry:
        """Return this process's metrics registry."""
        ...

    def config(self) -> dict[str, Any]:
        """The effective configuration for /v1/agent/self: Go-style keys (Region, Datacenter, Name, BindAddr, Ports,
        Server, Client, TLSConfig ...), values JSON can carry, every secret replaced by "<redacted>"."""
        ...

    def stats(self) -> dict[str, dict[str, str]]:
        """Return statistics for /v1/agent/self, such as {"raft": {"applied_index": "7"}, "client": {...}}."""
        ...

    def member(self) -> AgentMember:
        """This server as a member (name `<node>.<region>`); an empty AgentMember on a node without a server."""
        ...

    async def health(self) -> AgentHealthResponse:
        """Return the health of each role, or None for a disabled role. An unhealthy role causes a 500."""
        ...

    def registration(self) -> AgentHealth:
        """Whether the servers accepted the client's last heartbeat, and if not, why. Only called on a client."""
        ...

    def servers(self) -> list[str]:
        """Return the RPC addresses (host:port) of the known servers. Only called on a client."""
        ...

    def set_servers(self, addresses: list[str]) -> None:
        """Replace the known servers (host:port). Only called on a client.

        Raises InvalidRequestError for an invalid address.
        """
        ...

    def accept_announcement(self, address: str, proof: str) -> None:
        """Try a server that announced its own address first. Raises PermissionDeniedError unless the proof is valid."""
        ...

    async def authorize_admin(self, request: AdminTokenRequest) -> ACLToken:
        """Record root's request in the audit log, and return the token to create. Raises NomadError unless the proof is valid."""
        ...

    async def join(self, addresses: list[str]) -> int:
        """Contact these servers (host or host:port of their rpc) and return how many answered.

        Raises NomadError when none did. Only called when is_server."""
        ...

    async def force_leave(self, name: str, *, prune: bool) -> None:
        """Mark the server `name` (`<node>.<region>` or `<node>`) as left. Unknown names are ignored.

        `prune` also removes it. Only called on a server.
        """
        ...

    def schedulers(self) -> SchedulerWorkers:
        """Return the scheduler workers. Only called on a server."""
        ...

    def scheduler_config(self) -> SchedulerWorkerConfig:
        """How many workers there are while this server leads, and what they schedule. Only called when is_server."""
        ...

    def set_scheduler_config(self, asked: SchedulerWorkerConfig) -> SchedulerWorkerConfig:
        """Change the configuration until restart, and return the effective values. Only called on a server.

        Raises InvalidRequestError.
        """
        ...

    def reload(self) -> str:
        """Reload the configuration, and describe what was reloaded. Raises ConfigError."""
        ...

    @property
    def debug(self) -> bool:
        """Return whether enable_debug is set."""
        ...

    def profile(self, name: str) -> bytes:
        """A profile of this process as text. Raises UnsupportedError and NotFoundError."""
        ...
