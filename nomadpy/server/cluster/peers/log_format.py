"""Hold the log format after an upgrade, and raise it when the upgrade is finalized.

Servers of several versions can form one cluster. As long as the log keeps its format (fsm/formats.py), any of them can be
downgraded, and requests that need a newer format are rejected. The leader finalizes the upgrade when an operator requests
it, or once every server has run the new version for `auto_finalize_after`, so that a forgotten command does not leave the
cluster permanently without new features. From then on, servers that do not support the new format cannot join.

Data from before the previous release is migrated at once, because no such version can share a cluster with this one.
"""

import asyncio

from nomadpy.fsm.commands import LogFormatSet
from nomadpy.fsm.formats import too_old_to_upgrade
from nomadpy.models.calls import ServerHello
from nomadpy.models.cluster.cluster_status import UpgradeStatus
from nomadpy.models.gotime import from_ns
from nomadpy.raft.config import PeerSpec
from nomadpy.runtime import logs
from nomadpy.runtime.errors import ConflictError, NomadError
from nomadpy.runtime.event_loop.clock_jumps import has_expired, is_future
from nomadpy.runtime.event_loop.ticks import next_tick
from nomadpy.server.cluster.peers.upgrade_timer import UpgradeTimer
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.members import Members

log = logs.get(__name__)

WATCH_INTERVAL_S = 0.5
RETRY_S = 30.0
MIGRATION_RETRY_S = 2.0


class LogFormats:
    """What this server knows about the versions of its peers."""

    def __init__(self, core: Core, members: Members, timer: UpgradeTimer | None = None) -> None:
        self._core = core
        self._members = members
        self._timer = timer or UpgradeTimer()
        self._proposed = 0
        self._retry_at_s = 0.0
        self._created_without_peer = False
        self._logged: UpgradeStatus | None = None
        self._finalizing = asyncio.Lock()
        core.common_format = self.common
        members.too_old = self.too_old
        members.upgraded_since_ns = lambda: self._timer.since_ns

    def common(self) -> int:
        """Return the newest format that every server supports. A server that has not reported may run the previous release."""
        core, hellos = self._core, [hello for _peer, hello in self._peers()]
        oldest, newest = core.oldest_format, core.settings.log_formats[1]
        common = min([newest, *(oldest if hello is None else hello.formats[1] for hello in hellos)])
        if core.snapshot().cluster_metadata() is not None:
            return common
        self._created_without_peer |= None in hellos
        return max(common, oldest)

    def too_old(self, hello: ServerHello) -> str:
        """Return why a server cannot participate, or "" if it can."""
        core = self._core
        if core.snapshot().cluster_metadata() is None:
            return ""
        needed = max(core.snapshot().log_format(), self._proposed)
        lowest, highest = hello.formats
        if lowest <= needed <= highest:
            return ""
        return (
            f"the cluster uses log format {needed}, but version {hello.build} on {hello.name} supports formats {lowest} to "
            f"{highest}: install {core.settings.build} or another version that supports it"
        )

    def status(self) -> UpgradeStatus:
        """Return the upgrade's progress."""
        settings = self._core.settings
        current = self._core.log_format()
        supported = {settings.name: settings.log_formats[1]}
        supported |= {
            p.name: 0 if hello is None else hello.formats[1] for p, hello in self._peers()
        }
        newest, common = max(supported.values()), self.common()
        if newest <= current:
            return UpgradeStatus(log_format=current, target_log_format=current)
        if common <= current:
            return UpgradeStatus(
                state="in-progress",
                log_format=current,
                target_log_format=newest,
                waiting_for=sorted(name for name, newest in supported.items() if newest <= current),
            )
        return UpgradeStatus(
            state="pending",
            log_format=current,
            target_log_format=common,
            auto_finalize_at=from_ns(self._deadline_ns()),
        )

    async def run(self) -> None:
        """On every server: keep the waiting period up to date until canceled."""
        try:
            while True:
                self._update_timer()
                await next_tick(WATCH_INTERVAL_S)
        finally:
            self._timer.note_term(self._core.raft.term)

    async def step(self) -> bool:
        """On the leader: finalize if the waiting period is over. Return whether the format was raised."""
        core = self._core
        if core.snapshot().cluster_metadata() is None:
            return False
        status = self.status()
        self._log_change(status)
        if status.state != "pending" or core.clock.monotonic() < self._retry_at_s:
            return False
        # A cluster that was created before every server had reported has no version to go back to.
        is_new = self._created_without_peer and status.log_format == core.oldest_format
        if not is_new and not self._has_waited():
            return False
        try:
            await self.finalize()
        except NomadError as error:
            self._retry_at_s = core.clock.monotonic() + RETRY_S
            log.warning("automatic upgrade finalization failed", error=error.message)
            return False
        return True

    async def finalize(self) -> tuple[int, int]:
        """On the leader: raise the format to the newest that all servers support. Return it before and after.

        Raises ConflictError if a server is unreachable or runs an older version, and whatever a proposal raises.
        """
        core = self._core
        async with self._finalizing:
            await core.raft.wait_applied(await core.raft.read_index(), timeout_s=5)
            before = core.log_format()
            if self.status().state == "finalized":
                return before, before
            # A server that is down may be in the middle of a downgrade.
            if unreachable := await self._greet_peers():
                raise ConflictError(
                    f"cannot finalize: these servers are unreachable: {', '.join(unreachable)}. Start them, or "
                    "replace them with `nomadpy cluster replace`"
                )
            status = self.status()
            if status.waiting_for:
                raise ConflictError(
                    f"cannot finalize: these servers do not support log format {status.target_log_format}: "
                    f"{', '.join(status.waiting_for)}. Upgrade them first"
                )
            target = status.target_log_format
            if target > before:
                await self._raise(target)
                log.info("upgrade finalized", log_format=target, previous_log_format=before)
            return before, target

    async def migrate(self) -> None:
        """On a new leader: raise an older release's log to the oldest format in which it can lead, for as long as it takes."""
        core = self._core
        while (before := core.log_format()) < core.oldest_format:
            try:
                unreachable = await self._greet_peers()
                if older := [
                    p
                    for p, hello in self._peers()
                    if hello and hello.formats[1] < core.oldest_format
                ]:
                    await self._refuse_to_lead(older, unreachable)
                else:
                    await self._raise(core.oldest_format)
                    log.info(
                        "data migrated", log_format=core.oldest_format, previous_log_format=before
                    )
                    return
            except NomadError as error:
                log.warning("failed to migrate the data", error=error.message)
            await asyncio.sleep(MIGRATION_RETRY_S)

    async def _refuse_to_lead(self, older: list[PeerSpec], unreachable: list[str]) -> None:
        """Leave the cluster to its own version, so that it keeps working and this server can be downgraded."""
        names = ", ".join(sorted(peer.name for peer in older))
        log.error(
            "this server cannot lead",
            reason=too_old_to_upgrade(f"these servers are too old: {names}"),
        )
        if successor := next((peer for peer in older if peer.name not in unreachable), None):
            await self._core.raft.transfer_leadership(successor.id)

    async def _raise(self, target: int) -> None:
        # Before the entry exists, so that a server that was just downgraded does not receive it.
        self._core.raft.require_format(target)
        self._proposed = max(self._proposed, target)
        await self._core.propose(LogFormatSet(version=target))

    async def _greet_peers(self) -> list[str]:
        """Query every peer's version now, and return the names of those that do not respond."""
        unreachable: list[str] = []

        async def greet(peer: PeerSpec) -> None:
            try:
                await self._members.greet(peer.address)
            except NomadError:
                unreachable.append(peer.name)

        async with asyncio.TaskGroup() as group:
            for peer, _hello in self._peers():
                group.create_task(greet(peer), name="finalize-hello")
        return sorted(unreachable)

    def _peers(self) -> list[tuple[PeerSpec, ServerHello | None]]:
        """Return the other servers of the Raft configuration, each with its last report."""
        hellos = {member.hello.id: member.hello for member in self._members.all()}
        local_id = self._core.settings.id
        return [(p, hellos.get(p.id)) for p, _votes in self._core.raft.peers() if p.id != local_id]

    def _update_timer(self) -> None:
        core, timer = self._core, self._timer
        timer.note_term(core.raft.term)
        if core.snapshot().cluster_metadata() is None:
            return
        current = core.snapshot().log_format()
        is_finalized = current >= core.settings.log_formats[1]
        if is_finalized or is_future(timer.since_ns, core.clock.now_ns()):
            timer.reset()
            return
        hellos = [hello for _peer, hello in self._peers()]
        if any(hello is not None and hello.formats[1] <= current for hello in hellos):
            timer.reset()
        elif None not in hellos:
            timer.start(core.clock.now_ns(), core.raft.term)

    def _has_waited(self) -> bool:
        """Finalization cannot be undone, so a jump of the clock must not end the waiting period."""
        end_ns = self._deadline_ns()
        start_ns = end_ns - int(self._core.settings.auto_finalize_after_s * 1e9)
        return bool(end_ns) and has_expired(self._core.clock, start_ns, end_ns)

    def _deadline_ns(self) -> int:
        """Return when the waiting period ends, or 0. The latest start counts: a server may have missed a downgrade."""
        wait_s = self._core.settings.auto_finalize_after_s
        starts = [0 if hello is None else hello.upgraded_since_ns for _peer, hello in self._peers()]
        starts.append(self._timer.since_ns)
        return max(starts) + int(wait_s * 1e9) if wait_s and all(starts) else 0

    def _log_change(self, status: UpgradeStatus) -> None:
        if status == self._logged:
            return
        self._logged = status
        if status.state == "in-progress":
            log.info(
                "upgrade in progress",
                log_format=status.log_format,
                waiting_for=", ".join(status.waiting_for),
            )
        elif status.state == "pending":
            log.info(
                "upgrade is ready to finalize: run `nomadpy cluster finalize`",
                log_format=status.log_format,
                auto_finalize_at=status.auto_finalize_at
                if self._deadline_ns()
                else "not scheduled",
            )
