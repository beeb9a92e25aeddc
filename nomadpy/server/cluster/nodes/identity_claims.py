"""Decide which of two machines keeps a host's identity: the one that has it, for as long as it responds."""

import contextlib

from nomadpy.models.cluster.machines import (
    ClaimReply,
    HostCopy,
    IdentityClaim,
    Machine,
    MachineRequest,
    are_different,
    machine_of,
)
from nomadpy.models.nodes.node import Node
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import machines
from nomadpy.runtime.errors import (
    ConflictError,
    InvalidRequestError,
    NomadError,
    PermissionDeniedError,
)
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.forward import Router
from nomadpy.state.tables.restarts import restarting_hosts

PROBE_TIMEOUT_S = 3.0
FORGET_COPY_S = 45.0
"""A copy keeps reporting itself, so one that is silent for this long is off or has become a new host."""
MAX_COPIES = 100
_MAX_MACHINE_LENGTH = 300
_CONNECT_S = 15.0
"""A machine cannot answer a probe until it has connected, and others may boot from the same image at the same time."""


class IdentityClaims:
    """Serves Hosts.Claim on every server, because a copy may start while there is no leader."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._members = services.members
        self._router = services.router
        self._started_s = self._core.clock.monotonic()
        self._last_seen_s: dict[HostCopy, float] = {}
        self.displaced_by = ""
        """The machine that has been leading under this server's ID for longer, if there is one."""
        services.router.register(machines.CLAIM, self._claim)

    def running_for_s(self) -> float:
        """Return the time since this server started."""
        return self._core.clock.monotonic() - self._started_s

    def copies(self) -> list[HostCopy]:
        """Return the copies that are running."""
        since_s = self._core.clock.monotonic() - FORGET_COPY_S
        self._last_seen_s = {
            copy: seen_s for copy, seen_s in self._last_seen_s.items() if seen_s > since_s
        }
        return sorted(self._last_seen_s)

    async def _claim(self, context: CallContext, claim: IdentityClaim) -> ClaimReply:
        if len(claim.machine) > _MAX_MACHINE_LENGTH:
            raise InvalidRequestError(f"a machine is limited to {_MAX_MACHINE_LENGTH} characters")
        if claim.server_id and context.peer.role != "server":
            raise PermissionDeniedError
        name, holder = self._holder(claim)
        if not are_different(holder, claim.machine):
            return ClaimReply()
        if claim.is_quarantined or await self._holder_responds(claim, holder):
            self._note(HostCopy(name, Machine.parse(holder), Machine.parse(claim.machine)))
            return ClaimReply(holder=holder, from_leader=self._core.raft.is_leader)
        now_ns = self._core.clock.now_ns()
        restarting = restarting_hosts(self._core.snapshot(), now_ns, agent_only=True)
        return ClaimReply(is_restarting=name in restarting)

    def _holder(self, claim: IdentityClaim) -> tuple[str, str]:
        """Return the host's name, and the machine that last had its identity."""
        if not claim.server_id:
            node = known_node(self._core.snapshot(), claim.node_id, claim.secret_id)
            return node.name, machine_of(node)
        member = self._members.by_id(claim.server_id)
        return (member.hello.name, member.hello.machine) if member else ("", "")

    async def _holder_responds(self, claim: IdentityClaim, holder: str) -> bool:
        if not claim.server_id:
            return await _responding_machine(self._router, claim.node_id) == holder
        if claim.server_id != self._core.settings.id:
            return await self._members.responding_machine(claim.server_id) == holder
        if claim.leading_for_s > self.running_for_s():
            self.displaced_by = claim.machine
            return False
        return True

    def _note(self, copy: HostCopy) -> None:
        if copy in self._last_seen_s or len(self.copies()) < MAX_COPIES:
            self._last_seen_s[copy] = self._core.clock.monotonic()


class Takeovers:
    """Lets one machine at a time register a node that another machine has registered."""

    def __init__(self, services: Services) -> None:
        self._clock = services.core.clock
        self._router = services.router
        self._recent: dict[str, tuple[Machine, float]] = {}

    async def check(self, registered: Node, machine: str) -> None:
        """Raise ConflictError if another machine still responds as the node, or has just taken it over."""
        holder = machine_of(registered)
        if not are_different(holder, machine):
            return
        if await _responding_machine(self._router, registered.id) == holder:
            raise _in_use(registered, Machine.parse(holder))
        now_s = self._clock.monotonic()
        self._recent = {key: entry for key, entry in self._recent.items() if entry[1] > now_s}
        claimant = Machine.parse(machine)
        first, _ = self._recent.setdefault(registered.id, (claimant, now_s + _CONNECT_S))
        if first.hardware != claimant.hardware:
            raise _in_use(registered, first)


def _in_use(node: Node, holder: Machine) -> ConflictError:
    return ConflictError(
        f"node {node.name} is running at {holder.host}, and this machine has a copy of its disk"
    )


async def _responding_machine(router: Router, node_id: str) -> str:
    with contextlib.suppress(NomadError):
        request = MachineRequest(node_id=node_id)
        reply = await router.call(machines.NODE_MACHINE, request, timeout_s=PROBE_TIMEOUT_S)
        return reply.machine
    return ""
