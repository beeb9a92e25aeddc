"""Keep the kernel's policy rules in step with the node's allocations and the servers' endpoints.

The state is saved with each change, so a restarted agent can repair the rules without a server.
"""

import asyncio
import contextlib
import socket
import threading
from collections.abc import Callable
from pathlib import Path

import msgspec

from nomadpy.agent.dependencies.base import Dependency, Reading
from nomadpy.agent.overlay.host import OverlayError
from nomadpy.agent.overlay.membership import Member, Membership
from nomadpy.agent.policy import holds, rules
from nomadpy.agent.policy.kernel import PolicyKernel, deletes_table, open_events
from nomadpy.agent.policy.view import Port, View
from nomadpy.agent.services.certificates import NodeProof
from nomadpy.models.calls.network_policy import AddressBindRequest, EndpointsRequest
from nomadpy.models.envelope import QueryOptions, longest_wait_s
from nomadpy.models.network.overlay import ClusterNetwork
from nomadpy.models.nodes.dependencies import NETWORKS
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import network_policy
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import ConflictError, NomadError, NotFoundError
from nomadpy.runtime.event_loop.notifier import ChangeNotifier
from nomadpy.runtime.files.atomic_file import replace_file

log = logs.get(__name__)

STATE_FILE = "network-policy"
VERIFY_S = 10.0
"""How often the rules are checked. A deleted table is detected immediately."""
PAUSE_S = 0.2
"""The minimum time between queries, so that a burst of changes becomes one update."""
_WAIT_S = 120.0
_PROBE_S = 20.0
_CALL_TIMEOUT_S = 15.0


class _State(msgspec.Struct, frozen=True, kw_only=True):
    """ports: by address."""

    member: Member | None = None
    ports: dict[str, Port] = {}
    view: View = View()


class PolicyEnforcer:
    """Does nothing unless the node is in the cluster network, and queries the servers only while it has allocations there."""

    def __init__(
        self,
        membership: Membership,
        kernel: PolicyKernel,
        caller: Caller,
        entropy: Entropy,
        *,
        proof: Callable[[], NodeProof],
        state_dir: Path,
    ) -> None:
        self._membership = membership
        self._kernel = kernel
        self._caller = caller
        self._entropy = entropy
        self._proof = proof
        self._path = state_dir / STATE_FILE
        self._state = self._applied = _saved(self._path)
        self._loaded: _State | None = None
        """What the kernel's rules were built from, without the view's position in the log."""
        self._has_failed = False
        self._lock = asyncio.Lock()
        self._kernel_lock = threading.Lock()
        self._changes = ChangeNotifier()
        self._binding: set[Port] = set()

    def dependencies(self) -> list[Dependency]:
        """See HasDependencies."""
        nftables = Dependency(
            name="nftables",
            title="nftables",
            verb="failing",
            fix="Service addresses and network policies may not work. Run `nft list tables` on the host, and see the agent's log.",
            probe=self._probe,
            scopes=(NETWORKS,),
        )
        return [nftables]

    async def _probe(self) -> Reading:
        """Retry a failed update, or wait for the one in progress."""
        try:
            async with asyncio.timeout(_PROBE_S):
                if self._has_failed or self._lock.locked():
                    await self._apply()
        except (OverlayError, TimeoutError) as error:
            detail = str(error) or f"an update has taken over {_PROBE_S:g}s"
            return Reading(problem="nftables cannot load the network's rules", detail=detail)
        return Reading()

    async def attach(self, port: Port, namespace: str) -> None:
        """Return once the kernel enforces an allocation's policy. A new address waits for the servers. Raises OverlayError."""
        member = self._membership.member or self._state.member
        if member is None:
            raise OverlayError("the node is not in the cluster network")
        await asyncio.to_thread(self._kernel.route_through_host, member, port, namespace)
        self._set_ports({**self._without(port.alloc_id), port.address: port})
        await self._apply()
        if self._state.view.endpoint_of(port) is None:
            self._binding.add(port)
            try:
                await self._bind_with_retries(port)
                while self._state.view.endpoint_of(port) is None:
                    await self._changes.upcoming.wait()
            finally:
                self._binding.discard(port)
            await self._apply()

    async def detach(self, alloc_id: str) -> None:
        """Remove an allocation's rules, after its interface is gone."""
        ports = self._without(alloc_id)
        if len(ports) != len(self._state.ports):
            self._set_ports(ports)
            await self._apply_or_warn()

    def current(self) -> tuple[ClusterNetwork | None, View]:
        """Return the network's settings, or None outside it, and the node's view."""
        state = self._state
        return state.member.config if state.member else None, state.view

    async def run(self) -> None:
        """Run until canceled. The rules stay in the kernel afterward."""
        while self._membership.member is None and self._state.member is None:
            await self._membership.changes.upcoming.wait()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._follow_membership(), name="policy-membership")
            tasks.create_task(self._follow_servers(), name="policy-endpoints")
            tasks.create_task(self._watch_firewall(), name="policy-firewall")
            while True:
                await asyncio.sleep(VERIFY_S)
                await self._apply_or_warn(verify=True)

    def _without(self, alloc_id: str) -> dict[str, Port]:
        return {key: port for key, port in self._state.ports.items() if port.alloc_id != alloc_id}

    def _set_ports(self, ports: dict[str, Port]) -> None:
        self._state = msgspec.structs.replace(self._state, ports=ports)
        self._changes.beat()

    # -- the kernel -------------------------------------------------------------------------------

    async def _follow_membership(self) -> None:
        while True:
            upcoming = self._membership.changes.upcoming
            await self._apply_or_warn()
            await upcoming.wait()

    async def _watch_firewall(self) -> None:
        try:
            events = open_events()
        except OSError as error:
            log.warning("cannot watch for firewall reloads", error=str(error), poll_s=VERIFY_S)
            return
        with events:
            while True:
                try:
                    data = await asyncio.get_running_loop().sock_recv(events, 1 << 16)
                except OSError:
                    log.debug("firewall events were lost")
                else:
                    if not deletes_table(data):
                        continue
                with contextlib.suppress(OSError):
                    while events.recv(1 << 16):
                        pass
                await self._apply_or_warn(verify=True)
                await asyncio.sleep(PAUSE_S)

    async def _apply_or_warn(self, *, verify: bool = False) -> None:
        try:
            await self._apply(verify=verify)
        except OverlayError as error:
            log.warning("failed to update network policy rules", error=error.message)

    async def _apply(self, *, verify: bool = False) -> None:
        member = self._membership.member
        if member is None and (self._state.ports or not self._membership.decided.is_set()):
            member = self._state.member
        self._state = msgspec.structs.replace(self._state, member=member)

        def load_latest() -> None:
            # A canceled caller's thread keeps running, so the threads take the lock themselves.
            with self._kernel_lock:
                self._has_failed = True
                self._load(self._state, verify=verify)
                self._has_failed = False

        async with self._lock:
            await asyncio.to_thread(load_latest)

    def _load(self, state: _State, *, verify: bool) -> None:
        before = self._applied
        if state.member is None:
            self._loaded = None
            if before.member is not None:
                self._kernel.remove()
        else:
            view = msgspec.structs.replace(state.view, index=0, mark="")
            inputs = msgspec.structs.replace(state, view=view)
            if (verify and not self._kernel.verify()) or inputs != self._loaded:
                self._loaded = None
                ruleset = rules.ruleset(state.member, state.ports.values(), view)
                self._kernel.load(ruleset, holds.to_hold(before.view, view))
                self._loaded = inputs
        self._applied = state
        if state != before:
            _save(self._path, state)
            self._kernel.forget_udp_flows(_lost_backends(before, state))

    # -- the servers ------------------------------------------------------------------------------

    async def _bind(self, port: Port) -> None:
        node = self._proof()
        request = AddressBindRequest(
            node_id=node.node_id,
            secret_id=node.secret_id,
            alloc_id=port.alloc_id,
            address=port.address,
        )
        await self._caller.call(network_policy.BIND, request, timeout_s=_CALL_TIMEOUT_S)

    async def _bind_with_retries(self, port: Port) -> None:
        backoff = Backoff(self._entropy)
        while True:
            try:
                return await self._bind(port)
            except (NotFoundError, ConflictError) as error:
                raise OverlayError(f"the servers rejected its address: {error.message}") from error
            except NomadError as error:
                log.warning("failed to bind address", alloc_id=port.alloc_id, error=error.message)
                await asyncio.sleep(backoff.next_s())

    async def _follow_servers(self) -> None:
        # The saved rules are enforced before the agent has loaded its identity.
        while not self._proof().node_id:  # noqa: ASYNC110
            await asyncio.sleep(PAUSE_S)
        backoff, is_current = Backoff(self._entropy), False
        while True:
            while not self._state.ports:
                await self._changes.upcoming.wait()
            try:
                is_current = await self._fetch(allow_stale=is_current)
                await self._apply_or_warn()
                await self._bind_untracked()
            except NomadError as error:
                log.warning("failed to fetch network policy", error=error.message)
                is_current = False
                await asyncio.sleep(backoff.next_s())
            else:
                backoff.reset()
                await asyncio.sleep(PAUSE_S)

    async def _fetch(self, *, allow_stale: bool) -> bool:
        """Update the view, unless the server is behind it. Only the leader may take it back, as after a restore."""
        node, view = self._proof(), self._state.view
        request = EndpointsRequest(
            node_id=node.node_id,
            secret_id=node.secret_id,
            since=view.index,
            mark=view.mark,
            closed_mark=view.closed_mark,
            options=QueryOptions(
                min_index=int(allow_stale), wait_ns=int(_WAIT_S * 1e9), allow_stale=allow_stale
            ),
        )
        changes = await self._caller.call(
            network_policy.ENDPOINTS, request, timeout_s=longest_wait_s(_WAIT_S) + _CALL_TIMEOUT_S
        )
        if allow_stale and changes.index < view.index:
            return False
        self._state = msgspec.structs.replace(self._state, view=view.updated(changes))
        self._changes.beat()
        return True

    async def _bind_untracked(self) -> None:
        """Bind the running allocations that the servers lost track of, as in a snapshot restore."""
        for port in list(self._state.ports.values()):
            if port not in self._binding and self._state.view.endpoint_of(port) is None:
                # An allocation that has ended keeps its port until its network is removed.
                with contextlib.suppress(NotFoundError, ConflictError):
                    await self._bind(port)


def _lost_backends(before: _State, after: _State) -> list[tuple[str, str]]:
    if not after.ports:
        return []
    old, new = (rules.backends(state.ports.values(), state.view) for state in (before, after))
    return [
        (virtual, instance)
        for virtual, instances in old.items()
        for instance in sorted({*instances} - {*new.get(virtual, ())})
    ]


def _saved(path: Path) -> _State:
    """Return the saved state, without the ports that are gone, as after a reboot."""
    try:
        state = msgspec.msgpack.decode(path.read_bytes(), type=_State)
    except FileNotFoundError:
        return _State()
    except (OSError, msgspec.DecodeError) as error:
        log.warning("ignoring saved network policy", file=str(path), error=str(error))
        return _State()
    present = {name for _, name in socket.if_nameindex()}
    ports = {key: port for key, port in state.ports.items() if port.interface in present}
    # Without its mark, the view is fetched again, with the fields that an older agent did not save.
    view = msgspec.structs.replace(state.view, mark="") if ports else View()
    return msgspec.structs.replace(state, ports=ports, view=view)


def _save(path: Path, state: _State) -> None:
    """No fsync, because the networks that it describes do not survive a reboot either."""
    try:
        replace_file(path, msgspec.msgpack.encode(state), 0o600, fsync=False)
    except OSError as error:
        log.warning("failed to save network policy", file=str(path), error=str(error))
