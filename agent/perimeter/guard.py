"""Keep the kernel's perimeter in step with the servers' decisions and the host's interfaces.

The state is saved, so a rebooted node closes its ports before its tasks restart, even without a server.
"""

import asyncio
import threading
from collections.abc import Awaitable, Callable, Collection
from pathlib import Path

import msgspec
from msgspec.structs import replace

from nomadpy.agent.network.task_interfaces import TaskInterfaces
from nomadpy.agent.overlay.host import OverlayError
from nomadpy.agent.overlay.membership import Membership
from nomadpy.agent.perimeter.kernel import PerimeterKernel
from nomadpy.agent.perimeter.rules import METADATA_SERVICES, Metadata, rules_for
from nomadpy.agent.services.certificates import NodeProof
from nomadpy.models.calls.network_policy import PerimeterRequest
from nomadpy.models.envelope import QueryOptions, longest_wait_s
from nomadpy.models.network.perimeter import ClosedPort, Perimeter
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import network_policy
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.runtime.files.atomic_file import replace_file
from nomadpy.runtime.files.presence import exists

log = logs.get(__name__)

STATE_FILE = "network-perimeter"
SCAN_S = 2.0
"""How often to look for new container bridges, while anything is closed."""
VERIFY_S = 30.0
_PAUSE_S = 0.2
_WAIT_S = 60.0
_CALL_TIMEOUT_S = 15.0


class _State(msgspec.Struct, frozen=True, kw_only=True):
    """networks: the closed CIDR blocks, by allocation. metadata: the allocations that need the metadata services closed,
    each with those of its addresses that may reach them.
    """

    perimeter: Perimeter = Perimeter()
    networks: dict[str, tuple[str, ...]] = {}
    cluster_cidr: str = ""
    metadata: dict[str, tuple[str, ...]] = {}

    @property
    def closes_ports(self) -> bool:
        """Whether its rules depend on the host's interfaces."""
        return any(self.networks.values()) or any(self.perimeter.ports.values())


class PerimeterGuard:
    """Does nothing until the node has an allocation with a host port, a bridge network or a container.

    enforced: the perimeter that the kernel has. problem: why that is incomplete or weakened, or "".
    """

    def __init__(
        self,
        kernel: PerimeterKernel,
        caller: Caller,
        entropy: Entropy,
        *,
        proof: Callable[[], NodeProof],
        is_running: Callable[[str], bool],
        interfaces: Callable[[], Awaitable[TaskInterfaces]],
        state_dir: Path,
        membership: Membership,
        end_with_agent: bool = False,
    ) -> None:
        """is_running: whether an allocation may still have a task on this host."""
        self._kernel = kernel
        self._caller = caller
        self._entropy = entropy
        self._proof = proof
        self._is_running = is_running
        self._interfaces = interfaces
        self._membership = membership
        self._path = state_dir / STATE_FILE
        self._end_with_agent = end_with_agent
        self._saved = _read(self._path)
        self._state = self._saved or _State()
        self._may_have_rules = exists(self._path)
        self._applied: tuple[_State, TaskInterfaces] | None = None
        self._assigned: Collection[str] = ()
        self._index, self._mark = 0, ""
        self._verify_at_s = 0.0
        self._needed, self._wake = asyncio.Event(), asyncio.Event()
        self._lock, self._kernel_lock = asyncio.Lock(), threading.Lock()
        self.enforced = Perimeter()
        self.problem = ""

    def recheck(self) -> None:
        """Verify the rules now, as after a firewall reload."""
        self._verify_at_s = 0.0
        self._wake.set()

    async def closed_ports(
        self, alloc_id: str, *, may_be_private: bool, has_dynamic: bool, resumed: bool
    ) -> tuple[ClosedPort, ...] | None:
        """Return an allocation's closed ports, or None if it has ended. Raises NomadError if a server is needed but absent."""
        self._needed.set()
        perimeter = self._state.perimeter
        if alloc_id not in perimeter.ports:
            knows_setting = bool(self._mark) or (resumed and self._saved is not None)
            is_open = not has_dynamic or (knows_setting and perimeter.allowed is None)
            if is_open and not may_be_private:
                return ()
            await self._fetch(blocking=False)
        return self._state.perimeter.ports.get(alloc_id)

    def close_networks(self, alloc_id: str, cidrs: Collection[str], cluster_cidr: str) -> None:
        """Have `apply` close these addresses for as long as the allocation runs."""
        self._needed.set()
        self._state = replace(
            self._state,
            networks={**self._state.networks, alloc_id: tuple(cidrs)},
            cluster_cidr=cluster_cidr or self._state.cluster_cidr,
        )

    def close_metadata(self, alloc_id: str, granted: Collection[str]) -> None:
        """Have `apply` close the clouds' metadata services to all tasks, except to these CIDR blocks of an allocation."""
        self._needed.set()
        metadata = {**self._state.metadata, alloc_id: tuple(granted)}
        self._state = replace(self._state, metadata=metadata)

    async def open_networks(self, alloc_id: str) -> None:
        """Undo `close_networks`, and end the allocation's grant before its address is reused."""
        networks = dict(self._state.networks)
        had_networks = networks.pop(alloc_id, None)
        metadata = dict(self._state.metadata)
        had_grant = metadata.pop(alloc_id, None)
        if had_networks or had_grant:
            self._state = replace(self._state, networks=networks, metadata=metadata)
            await self.apply()

    async def apply(self, *, verify: bool = False) -> bool:
        """Update the kernel, and return whether everything is closed. If not, `problem` has the reason."""
        if self._saved is None and not self._mark:
            # Whatever the kernel has is safer than an empty list.
            self.problem = "The list of closed ports is damaged, and no server has responded yet"
            return False
        async with self._lock:
            if member := self._membership.member:
                # Other nodes also connect from their gateways.
                self._state = replace(self._state, cluster_cidr=member.config.cidr)
            state = self._state = self._without_ended(self._state)
            closes = state.closes_ports or bool(state.metadata)
            if not closes and not self._may_have_rules:
                return True
            host = await self._interfaces() if state.closes_ports else TaskInterfaces()
            if not verify and self._applied == (state, host):
                return True
            self._applied, self._may_have_rules = None, True
            try:
                problem = await asyncio.to_thread(self._load, state, host, verify=verify)
                self.enforced, self._applied = state.perimeter, (state, host)
                self._wake.set()
            except OverlayError as error:
                subject = (
                    "ports to other hosts"
                    if state.closes_ports
                    else "cloud metadata services to tasks"
                )
                problem = f"Cannot close {subject}, because {error.message}"
                self.enforced = Perimeter()
            if closes and problem and problem != self.problem:
                log.warning("private ports are not fully protected", reason=problem)
            self.problem, self._may_have_rules = problem if closes else "", closes
            return self._applied is not None

    async def run(self, registered: asyncio.Event) -> None:
        """Run until canceled. The rules stay in the kernel afterward, as the tasks do."""
        try:
            if not self._may_have_rules:
                await self._needed.wait()
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._follow(registered), name="perimeter-follow")
                await self._maintain()
        finally:
            if self._end_with_agent:
                self._state = _State()
                await self.apply()
            self._kernel.close()

    async def _maintain(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            self._wake.clear()
            if is_due := loop.time() >= self._verify_at_s:
                self._verify_at_s = loop.time() + VERIFY_S
            is_active = await self.apply(verify=is_due) and self._state.closes_ports
            await wait_at_most(self._wake, SCAN_S if is_active else VERIFY_S)

    async def _follow(self, registered: asyncio.Event) -> None:
        await registered.wait()
        backoff, is_current = Backoff(self._entropy), False
        while True:
            try:
                is_current = await self._fetch(blocking=is_current)
            except NomadError as error:
                log.warning("failed to fetch the list of closed ports", error=error.message)
                is_current = False
                await asyncio.sleep(backoff.next_s())
            else:
                backoff.reset()
                await asyncio.sleep(_PAUSE_S)

    async def _fetch(self, *, blocking: bool) -> bool:
        """Return False if the reply was outdated. Only a consistent read may go back in time, as after a restore."""
        node, known_index = self._proof(), self._index
        options = QueryOptions(
            min_index=int(blocking), wait_ns=int(_WAIT_S * 1e9), allow_stale=blocking
        )
        reply = await self._caller.call(
            network_policy.PERIMETER,
            PerimeterRequest(
                node_id=node.node_id, secret_id=node.secret_id, mark=self._mark, options=options
            ),
            timeout_s=_CALL_TIMEOUT_S + blocking * longest_wait_s(_WAIT_S),
        )
        if reply.index < self._index and (blocking or self._index != known_index):
            return False
        old, new = self._state.perimeter, reply.perimeter
        self._index, self._mark, self._assigned = reply.index, reply.mark, new.ports.keys()
        # An allocation that the servers consider lost may still be listening.
        self._state = replace(self._state, perimeter=replace(new, ports=old.ports | new.ports))
        self._wake.set()
        return True

    def _without_ended(self, state: _State) -> _State:
        ports = {
            alloc_id: rows
            for alloc_id, rows in state.perimeter.ports.items()
            if alloc_id in self._assigned or self._is_running(alloc_id)
        }
        networks = {key: cidrs for key, cidrs in state.networks.items() if self._is_running(key)}
        metadata = {key: cidrs for key, cidrs in state.metadata.items() if self._is_running(key)}
        perimeter = replace(state.perimeter, ports=ports)
        return replace(state, perimeter=perimeter, networks=networks, metadata=metadata)

    def _load(self, state: _State, host: TaskInterfaces, *, verify: bool) -> str:
        networks = (cidr for cidrs in state.networks.values() for cidr in cidrs)
        granted = sorted({cidr for cidrs in state.metadata.values() for cidr in cidrs})
        metadata = Metadata(METADATA_SERVICES, tuple(granted)) if state.metadata else None
        rules = rules_for(state.perimeter, networks, host, state.cluster_cidr, metadata)
        # A canceled caller's thread keeps running, so the threads need a lock of their own.
        with self._kernel_lock:
            if state != self._saved:
                try:
                    replace_file(self._path, msgspec.msgpack.encode(state), 0o600)
                    self._saved = state
                except OSError as error:
                    log.warning("failed to save the list of closed ports", error=str(error))
            return self._kernel.load(rules, verify=verify)


def _read(path: Path) -> _State | None:
    try:
        return msgspec.msgpack.decode(path.read_bytes(), type=_State)
    except FileNotFoundError:
        return _State()
    except (OSError, msgspec.DecodeError) as error:
        log.warning("ignoring the saved list of closed ports", file=str(path), error=str(error))
        return None
