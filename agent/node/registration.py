"""Register this node with the servers, and send its heartbeats."""

import asyncio
from collections.abc import Awaitable, Callable

import msgspec

from nomadpy.agent.drivers.base import PROBE_TIMED_OUT
from nomadpy.agent.servers.server_list import ServerList
from nomadpy.agent.state.local_state import LocalState, NodeIdentity
from nomadpy.models.calls import NodeHeartbeat, NodeRegister, NodeReply
from nomadpy.models.cluster.joining import REJECTED
from nomadpy.models.cluster.machines import MachineReply, MachineRequest, machine_of
from nomadpy.models.nodes.node import DriverInfo, Node
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import nodes
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import (
    ConflictError,
    InvalidRequestError,
    NomadError,
    NotFoundError,
    PermissionDeniedError,
)
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.runtime.units import SECOND

log = logs.get(__name__)

INITIALIZING = "initializing"
READY = "ready"
DOWN = "down"

_CALL_TIMEOUT_S = 10.0
_DEFAULT_TTL_S = 10.0
_PROBE_RETRY_S = 2.0
_REJECTIONS = (ConflictError, InvalidRequestError, PermissionDeniedError)

Fingerprint = Callable[[], Awaitable[Node]]
"""Fingerprints the host's attributes, resources, drivers and links. Does not set the node's identity."""

Describe = Callable[[Node], Node]
"""Adds configured names, addresses and metadata to a fingerprint."""


async def load_identity(state: LocalState, entropy: Entropy) -> NodeIdentity:
    """Load the node's identity, generating it on the first start."""
    identity = await state.node()
    if identity is None:
        identity = NodeIdentity(id=entropy.uuid(), secret=entropy.uuid())
        await state.put_node(identity)
        log.info("node identity created", node_id=identity.id)
    return identity


class Registration:
    """Registers the node and keeps it registered."""

    def __init__(
        self,
        caller: Caller,
        fingerprint: Fingerprint,
        describe: Describe,
        clock: Clock,
        entropy: Entropy,
        *,
        region: str,
        servers: ServerList | None = None,
        fingerprint_interval_s: float = 60.0,
        on_reply: Callable[[NodeReply], Awaitable[None]] | None = None,
        introduction: str = "",
        home: Callable[[], str] = str,
        local_addresses: Callable[[], list[str]] = list,
    ) -> None:
        """on_reply: called with every server response. introduction: the token that a new node may need.

        home: the ID of the cluster whose tasks run here, or "" if none do. local_addresses: lists the host's IP
        addresses.
        """
        self._caller = caller
        self._identity = NodeIdentity(id="", secret="")
        self._fingerprint = fingerprint
        self._describe = describe
        self._clock = clock
        self._entropy = entropy
        self._region = region
        self._servers = servers
        self._interval_s = fingerprint_interval_s
        self._on_reply_callback = on_reply
        self._introduction = introduction
        self._home = home
        self._local_addresses = local_addresses
        self._last_fingerprint = Node()
        self._node = Node()
        self._registered: Node | None = None
        self._invalidations = (
            0  # how many times the servers may have lost an acknowledged registration
        )
        self._status = INITIALIZING
        self._wake = asyncio.Event()
        self._is_leaving = False
        self._has_left = asyncio.Event()
        self._fingerprint_due = asyncio.Event()
        self._contact_s = clock.monotonic()
        self._ttl_s = 0.0
        self.registered = asyncio.Event()
        self.problem = "not registered yet"
        """Why the last heartbeat or registration failed; "" if it succeeded."""

    @property
    def node(self) -> Node:
        """The node as it is now, without its secret."""
        return self._node

    @property
    def status(self) -> str:
        """The status that the node reports: initializing | ready."""
        return self._status

    @property
    def heartbeat_ttl_s(self) -> float:
        """For how long the last heartbeat keeps the node alive; 0 before the first."""
        return self._ttl_s

    def contact_age_s(self) -> float:
        """Seconds since the last server response, or since the agent started."""
        return self._clock.monotonic() - self._contact_s

    def identify(self, identity: NodeIdentity) -> None:
        """Set the node's identity. Must be called first."""
        self._identity = identity

    async def fingerprint_host(self) -> None:
        """Fingerprint the host. Must be called once before `run`."""
        self._last_fingerprint = await self._fingerprint()
        self.refresh()

    def refresh(self) -> None:
        """Rebuild the node, for example with new metadata, and re-register it if it changed."""
        self._node = self._describe(self._last_fingerprint)
        if self._registered is not None and not same(self._node, self._registered):
            self._wake.set()

    def request_reregistration(self) -> None:
        """Re-register as soon as possible, even if the servers acknowledged the last registration."""
        self._registered = None
        self._invalidations += 1
        self._wake.set()

    def request_fingerprint(self) -> None:
        """Fingerprint the host again now."""
        self._fingerprint_due.set()

    def request_heartbeat(self) -> None:
        """Send the next heartbeat now."""
        self._wake.set()

    async def leave(self) -> None:
        """Send a last heartbeat, which marks the node down. Waits until the servers have acknowledged it."""
        self._is_leaving = True
        self._wake.set()
        await self._has_left.wait()

    async def report_machine(self, _context: object, _request: MachineRequest) -> MachineReply:
        """Client.Machine, which proves that this machine is alive when another one claims its identity."""
        return MachineReply(machine=machine_of(self._node))

    async def run(self) -> None:
        """Register, then send heartbeats until the node leaves."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._heartbeat_loop(), name="heartbeat")
            group.create_task(self._refresh_periodically(), name="fingerprint")

    async def _refresh_periodically(self) -> None:
        while True:
            drivers = (self._last_fingerprint.drivers or {}).values()
            timed_out = any(driver.health_description == PROBE_TIMED_OUT for driver in drivers)
            interval_s = min(_PROBE_RETRY_S, self._interval_s) if timed_out else self._interval_s
            await wait_at_most(self._fingerprint_due, interval_s * self._entropy.uniform(0.9, 1.1))
            self._fingerprint_due.clear()
            await self.fingerprint_host()

    async def _heartbeat_loop(self) -> None:
        backoff = Backoff(self._entropy)
        while True:
            self._wake.clear()
            try:
                if self._is_leaving:
                    await self._send_heartbeat(DOWN)
                    self._has_left.set()
                    return
                wait_s = await self._register_or_heartbeat()
                backoff.reset()
                self.problem = ""
            except NotFoundError as cause:
                log.warning("node is unknown to the servers; registering", error=cause.message)
                self._registered = None
                self.problem = cause.message
                wait_s = backoff.next_s()
            except NomadError as cause:
                log.warning("heartbeat failed", error=cause.message)
                self.problem = (REJECTED if isinstance(cause, _REJECTIONS) else "") + cause.message
                wait_s = backoff.next_s()
            await wait_at_most(self._wake, wait_s)

    async def _register_or_heartbeat(self) -> float:
        """Register if needed, or else send a heartbeat. Returns the seconds until the next one."""
        if self._registered is None or not same(self._node, self._registered):
            node, invalidations = self._node, self._invalidations
            reply = await self._register(node)
            if invalidations == self._invalidations:
                self._registered = node
            if not same(self._node, node):
                # It changed while the request waited for a leader, which is usual after a reboot.
                self._wake.set()
            await self._on_server_reply(reply)
            if self._status == READY:
                return self._pause_s(reply)
        self._status = READY
        reply = await self._send_heartbeat(READY)
        await self._on_server_reply(reply)
        if not self.registered.is_set():
            log.info("node is ready", node_id=self._identity.id)
            self.registered.set()
        return self._pause_s(reply)

    async def _send_heartbeat(self, status: str) -> NodeReply:
        request = NodeHeartbeat(
            node_id=self._identity.id,
            secret_id=self._identity.secret,
            status=status,
            machine=machine_of(self._node),
        )
        return await self._caller.call(nodes.HEARTBEAT, request, timeout_s=_CALL_TIMEOUT_S)

    async def _register(self, node: Node) -> NodeReply:
        with_secret = msgspec.structs.replace(
            node, secret_id=self._identity.secret, status=self._status
        )
        reply: NodeReply = await self._caller.call(
            nodes.REGISTER,
            NodeRegister(
                node=with_secret,
                region=self._region,
                introduction=self._introduction,
                cluster_id=self._home(),
                local_addresses=self._local_addresses(),
            ),
            timeout_s=_CALL_TIMEOUT_S,
        )
        log.info("node registered", node_id=node.id, status=self._status)
        return reply

    async def _on_server_reply(self, reply: NodeReply) -> None:
        self._contact_s = self._clock.monotonic()
        if self._servers is not None:
            self._servers.update(reply.servers)
        if self._on_reply_callback is not None:
            await self._on_reply_callback(reply)

    def _pause_s(self, reply: NodeReply) -> float:
        # Early enough to retry within the TTL, with jitter so that nodes do not heartbeat in lockstep.
        ttl_s = reply.ttl_ns / SECOND if reply.ttl_ns > 0 else _DEFAULT_TTL_S
        self._ttl_s = ttl_s
        return ttl_s * self._entropy.uniform(0.5, 0.75)


def same(a: Node, b: Node) -> bool:
    """Whether two nodes are equal, ignoring timestamps."""
    return _without_timestamps(a) == _without_timestamps(b)


def _without_timestamps(node: Node) -> Node:
    drivers = {
        name: msgspec.structs.replace(info, update_time=DriverInfo().update_time)
        for name, info in (node.drivers or {}).items()
    }
    return msgspec.structs.replace(node, drivers=drivers, status="", status_updated_at=0)
