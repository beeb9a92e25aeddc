"""Manage Raft membership: add new servers, promote them to voters, and remove dead ones.

A server that sends a hello and is not in the configuration joins as a learner. It becomes a
voter after keeping up with the log for `ServerStabilizationTime`, or sooner if that adds fault
tolerance. A server ID that an operator removed is never readmitted. Changes are committed one at
a time, and never one that would lose quorum.
"""

import functools
from collections.abc import Awaitable

from nomadpy.hcl.durations import parse_duration
from nomadpy.models.cluster.operator import AutopilotConfiguration
from nomadpy.raft.config import PeerSpec
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.ticks import next_tick
from nomadpy.server.cluster.peers.log_format import LogFormats
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.kernel.members import Members

log = logs.get(__name__)

STEP_S = 1.0
DEAD_AFTER_S = 60.0
"""The minimum time before a silent server is removed, so that a reboot does not cost it its vote.
"""
ANSWER_S = 5.0
DEFAULT_STABLE_S = 10.0
EARLY_STABLE_S = 1.5
"""Three consecutive steps must find the servers healthy."""
DEFAULT_TRAILING = 250


class Autopilot(Duty):
    """Tracks the servers during one leadership term."""

    name = "autopilot"

    def __init__(self, core: Core, members: Members, formats: LogFormats) -> None:
        self._core = core
        self._members = members
        self._formats = formats
        self._healthy_since: dict[str, float] = {}
        self._dead_since: dict[str, float] = {}
        self._index_at_last_step = 0
        self._logged: dict[str, str] = {}

    async def run(self) -> None:
        """Manage the servers until canceled."""
        self._healthy_since.clear()
        self._dead_since.clear()
        while True:
            await next_tick(STEP_S)
            if self._core.raft.is_leader:
                await self.step()
                self._index_at_last_step = self._core.raft.last_index

    @counted
    async def step(self) -> None:
        """Check the servers once, and make at most one kind of change."""
        config = self._core.snapshot().autopilot_config()
        self._observe(config)
        if await self._formats.step():
            return
        for attempt in (self._move, self._promote, self._clean_up, self._admit):
            if await attempt(config):
                return

    def refresh(self) -> None:
        """Check the servers' health now: a new leader has not taken its first step yet."""
        if self._core.raft.is_leader:
            self._observe(self._core.snapshot().autopilot_config())

    def healthy_for(self, server_id: str) -> float | None:
        """Return how many seconds a server has been healthy, or None if it is unhealthy."""
        since = self._healthy_since.get(server_id)
        return None if since is None else self._core.clock.monotonic() - since

    # -- health --

    def _observe(self, config: AutopilotConfiguration) -> None:
        now = self._core.clock.monotonic()
        ids = {peer.id for peer, _ in self._core.raft.peers()}
        for server_id in ids:
            if self._is_healthy(server_id, config):
                self._healthy_since.setdefault(server_id, now)
            else:
                self._healthy_since.pop(server_id, None)
            if self._is_alive(server_id):
                self._dead_since.pop(server_id, None)
            else:
                self._dead_since.setdefault(server_id, now)
        for seen in (self._healthy_since, self._dead_since):
            for server_id in [i for i in seen if i not in ids]:
                del seen[server_id]

    def _is_alive(self, server_id: str) -> bool:
        member = self._members.by_id(server_id)
        return member is not None and member.status == "alive"

    def _is_healthy(self, server_id: str, config: AutopilotConfiguration) -> bool:
        raft = self._core.raft
        if server_id == self._core.settings.id:
            return True
        progress = raft.progress(server_id)
        if progress is None or not self._is_alive(server_id):
            return False
        match, silent_s = progress
        trailing = config.max_trailing_logs or DEFAULT_TRAILING
        return silent_s < ANSWER_S and raft.last_index - match <= trailing

    def majority_stays_without(self, server_id: str) -> bool:
        """Whether the voters that remain have a live majority among them."""
        voters = [p.id for p, votes in self._core.raft.peers() if votes and p.id != server_id]
        return sum(map(self._is_alive, voters)) > len(voters) // 2

    # -- membership changes --

    async def _move(self, _config: AutopilotConfiguration) -> bool:
        """Update the address of a server that advertises a new one."""
        for peer, votes in self._core.raft.peers():
            member = self._members.by_id(peer.id)
            if member is None or member.status != "alive" or member.hello.rpc == peer.address:
                continue
            moved = PeerSpec(peer.id, member.hello.name, member.hello.rpc)
            raft = self._core.raft
            change = raft.add_server(moved) if votes else raft.add_learner(moved)
            return await self._try("server address changed", moved, change)
        return False

    async def _promote(self, config: AutopilotConfiguration) -> bool:
        stable_s = _seconds(config.server_stabilization_time, DEFAULT_STABLE_S)
        raft = self._core.raft
        learners = [peer for peer, votes in raft.peers() if not votes]
        is_default = config.modify_index == config.create_index and stable_s == DEFAULT_STABLE_S
        if learners and is_default and self._can_promote_early():
            stable_s = EARLY_STABLE_S
        has_promoted = False
        for peer in learners:
            healthy_s = self.healthy_for(peer.id)
            if healthy_s is None or healthy_s < stable_s or (peer, False) not in raft.peers():
                continue
            if not await self._try("server promoted to voter", peer, raft.add_server(peer)):
                break
            has_promoted = True
        return has_promoted

    def _can_promote_early(self) -> bool:
        """Whether the learners complete an odd number of servers that are all current.

        If any one of them then fails, the cluster still tolerates as many failures as it does now.
        """
        peers = self._core.raft.peers()
        others = [peer.id for peer, _ in peers if peer.id != self._core.settings.id]
        return len(peers) % 2 == 1 and all(map(self._is_current, others))

    def _is_current(self, server_id: str) -> bool:
        progress = self._core.raft.progress(server_id)
        if progress is None or (self.healthy_for(server_id) or 0) < EARLY_STABLE_S:
            return False
        match, silent_s = progress
        return match >= self._index_at_last_step and silent_s < STEP_S

    async def _clean_up(self, config: AutopilotConfiguration) -> bool:
        raft, now = self._core.raft, self._core.clock.monotonic()
        wait_s = max(_seconds(config.server_stabilization_time, DEFAULT_STABLE_S), DEAD_AFTER_S)
        peers = raft.peers()
        voters = sum(votes for _, votes in peers)
        owners = self._members.answering()
        for peer, votes in peers:
            since = self._dead_since.get(peer.id)
            if since is None or peer.id == self._core.settings.id:
                continue
            # Another server responds at its address, so this one has lost its data and cannot return.
            replaced = owners.get(peer.address, peer.id) != peer.id
            if not replaced and (not config.cleanup_dead_servers or now - since < wait_s):
                continue
            if votes and not self.majority_stays_without(peer.id):
                continue
            if votes and not replaced and voters - 1 < max(config.min_quorum, 1):
                continue
            text = "replaced server removed" if replaced else "dead server removed"
            return await self._try(text, peer, raft.remove_server(peer.id, final=replaced))
        return False

    async def _admit(self, _config: AutopilotConfiguration) -> bool:
        raft = self._core.raft
        known = {peer.id for peer, _ in raft.peers()} | set(raft.removed)
        addresses = {peer.address for peer, _ in raft.peers()}
        for member in self._members.all():
            hello = member.hello
            if hello.id in known or member.status != "alive" or hello.rpc in addresses:
                continue
            peer = PeerSpec(hello.id, hello.name, hello.rpc)
            too_old = self._formats.too_old(hello)
            if too_old:
                self._log_once(peer, too_old)
                continue
            if await self._try("server joined as a learner", peer, raft.add_learner(peer)):
                # Servers that were started together join in the same step.
                await self._admit(_config)
                return True
        return False

    async def _try(self, text: str, peer: PeerSpec, change: Awaitable[None]) -> bool:
        try:
            await change
        except NomadError as error:
            self._log_once(peer, error.message)
            return False
        self._logged.pop(peer.id, None)
        log.info(text, name=peer.name, id=peer.id, address=peer.address)
        return True

    def _log_once(self, peer: PeerSpec, reason: str) -> None:
        """Log each distinct reason once."""
        if self._logged.get(peer.id) != reason:
            self._logged[peer.id] = reason
            log.warning(
                "failed to change server membership", name=peer.name, id=peer.id, error=reason
            )


@functools.lru_cache(maxsize=8)
def _seconds(text: str, default: float) -> float:
    try:
        return parse_duration(text) / 1e9
    except ValueError:
        return default
