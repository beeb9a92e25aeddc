"""A Raft server's main loop, which owns the core, the journal and the snapshots.

Each round delivers incoming messages, ticks, sends appends, syncs the journal in a thread, and only then sends acknowledgments
and votes. A leader counts its own entries only in a later round. Messages and proposals that arrive during the sync form the
next batch. Any exception or failed sync is fatal, because a successful retry would not prove that the data is durable.
"""

import asyncio
import errno
import heapq
import itertools
import os
from collections.abc import Awaitable, Callable

from nomadpy.raft import membership_history as conf
from nomadpy.raft.config import PeerSpec, PreparesRestore, RaftConfig, StateMachine
from nomadpy.raft.core import RaftCore
from nomadpy.raft.disk_thread import DiskThread
from nomadpy.raft.messages import Message, Standing
from nomadpy.raft.proposal_deadlines import ProposalDeadlines
from nomadpy.raft.recovery import recovered
from nomadpy.raft.replica import LocalFailureError
from nomadpy.raft.storage.file_operations import Files
from nomadpy.raft.storage.journal import Journal
from nomadpy.raft.storage.snapshots import SnapshotHeader, SnapshotStore
from nomadpy.raft.transport import Link, RaftTransport
from nomadpy.rpc.network import Network
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import CorruptionError

EXIT_CODE = 73

RunBlocking = Callable[[Callable[[], None]], Awaitable[None]]
"""Runs a function that blocks on the disk, and waits for it."""

log = logs.get(__name__)


def exit_process(reason: str) -> None:
    """Exit immediately, so that nothing more is sent based on a broken state."""
    try:
        log.error("raft is stopping the process", reason=reason)
    finally:
        # Exit even if there is no memory left to log the reason.
        os._exit(EXIT_CODE)


class RoundLoop:
    """Runs rounds on one event loop. RaftNode (node.py) adds the public interface."""

    def __init__(
        self,
        config: RaftConfig,
        state_machine: StateMachine,
        *,
        network: Network,
        files: Files,
        clock: Clock,
        entropy: Entropy,
        run_blocking: RunBlocking | None = None,
        fatal: Callable[[str], None] = exit_process,
    ) -> None:
        """Read journal and snapshots and restore the state machine. Raises CorruptionError when they are damaged."""
        config.check()
        self.config = config
        self._clock = clock
        self._fatal = fatal
        self._started_at = clock.monotonic()
        self._threads = DiskThread("raft-disk"), DiskThread("raft-snapshot")
        self._on_disk: RunBlocking = run_blocking or self._threads[0].run
        self._on_snapshot_disk: RunBlocking = run_blocking or self._threads[1].run
        self.snapshots = SnapshotStore(
            files, os.path.join(config.data_dir, "snapshots"), fsync=config.fsync
        )
        damaged = self.snapshots.load()
        self.journal = Journal(
            files,
            os.path.join(config.data_dir, "log"),
            segment_bytes=config.segment_bytes,
            fsync=config.fsync,
        )
        self._last_index_at_start = self.journal.last_index
        self._check_fit(damaged)
        override = recovered(config, files, self.journal, self.snapshots)
        self.transport = RaftTransport(
            me=config.peer,
            region=config.region,
            network=network,
            entropy=entropy,
            cluster=lambda: self.core.history.current.cluster,
            deliver=self._deliver,
            on_link=self._on_link,
            formats=config.formats,
            machine=config.machine,
            standing_for=self._standing_for,
            on_standing=self._on_standing,
        )
        self.core = self.make_core(
            config=config,
            journal=self.journal,
            snapshots=self.snapshots,
            outbox=self.transport,
            state_machine=state_machine,
            clock=clock,
            entropy=entropy,
            override=override,
        )
        self.core.on_applied = self._on_applied
        self._state_machine = state_machine
        self._inbox: list[tuple[Link, int, Message]] = []
        self._actions: list[Callable[[], None]] = []
        self._after_sync: list[Callable[[], None]] = []
        self._wake = asyncio.Event()
        self._timer: asyncio.TimerHandle | None = None
        self._running = False
        self._writing_snapshot = False
        self._snapshot_work: asyncio.Queue[Callable[[], Awaitable[None]]] = asyncio.Queue()
        self._listeners: list[Callable[[bool, int], None]] = []
        self._applied_waiters: list[tuple[int, int, asyncio.Future[None]]] = []
        self._order = itertools.count()
        self._in_flight = 0
        self._deadlines = ProposalDeadlines()
        self._rounds = 0
        self.on_persisted: Callable[[float], None] = lambda _seconds: None
        """Called with the time that each write of the log to disk took."""

    def make_core(
        self,
        *,
        config: RaftConfig,
        journal: Journal,
        snapshots: SnapshotStore,
        outbox: RaftTransport,
        state_machine: StateMachine,
        clock: Clock,
        entropy: Entropy,
        override: conf.Override | None,
    ) -> RaftCore:
        """Build the core; the simulation's mutants override this."""
        return RaftCore(
            config=config,
            journal=journal,
            snapshots=snapshots,
            outbox=outbox,
            state_machine=state_machine,
            clock=clock,
            entropy=entropy,
            override=override,
        )

    def _check_fit(self, damaged: list[str]) -> None:
        """A corrupt snapshot can be skipped only if an older snapshot and the log cover it."""
        latest = self.snapshots.latest
        reach = latest.index if latest is not None else 0
        if self.journal.entries and self.journal.first_index > reach + 1:
            raise CorruptionError(
                f"{self.config.data_dir}: the log begins at {self.journal.first_index}, but the newest usable snapshot "
                f"ends at {reach}. {' '.join(damaged)} Restore the snapshot files, or rename the raft directory "
                "to keep it and let this server join again."
            )
        if damaged and (latest is None and not self.journal.entries):
            raise CorruptionError(
                f"{' '.join(damaged)} There is nothing else to start from: rename the raft directory to keep it "
                "and let this server join again."
            )
        for message in damaged:
            log.error("snapshot is damaged, using an older one and the log", reason=message)

    def on_leadership(self, listener: Callable[[bool, int], None]) -> None:
        """Call `listener(is_leader, term)` on every change; True only once the term's no-op is applied here."""
        self._listeners.append(listener)

    async def run(self) -> None:
        """Run until canceled. If a round fails and `fatal` returns, which happens only in tests, the error is raised."""
        self._running = True
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self.transport.run(), name="raft-transport")
                tasks.create_task(self._run_rounds(), name="raft-rounds")
                tasks.create_task(self._run_snapshot_work(), name="raft-snapshots")
        finally:
            self._running = False
            if self._timer is not None:
                self._timer.cancel()
            for thread in self._threads:
                thread.stop()
            self.journal.close()

    async def _run_rounds(self) -> None:
        self._wake.set()
        try:
            while True:
                await self._wake.wait()
                self._wake.clear()
                syncs = self.journal.syncs
                await self._round()
                self._rounds += 1
                if not self._wake.is_set():
                    self._set_timer()
                elif self.journal.syncs == syncs:
                    # Yield to other tasks while applying a long log with no syncs in between.
                    await asyncio.sleep(0)
        except OSError as cause:
            log.error(
                "the disk failed, this server stops; no acknowledged write was lost",
                server=self.config.name,
                data_dir=self.config.data_dir,
                error=str(cause),
                advice=_advice(cause),
            )
            self._fatal(f"{type(cause).__name__}: {cause}")
            raise
        except LocalFailureError as cause:
            log.error("raft cannot continue: this server failed", server=self.config.name)
            self._fatal(str(cause))
            raise
        except Exception as cause:
            try:
                log.exception("raft cannot continue: a round failed", server=self.config.name)
            finally:
                self._fatal(f"{type(cause).__name__}: {cause}")
            raise

    async def _round(self) -> None:
        core = self.core
        if core.receiver is not None:
            await self._decode_received()
        inbox, self._inbox = self._inbox, []
        actions, self._actions = self._actions, []
        for act in actions:
            act()
        for link, size, message in inbox:
            self.transport.taken(size)
            if link.current:
                core.receive(link.peer, message)
        installed = self._install_received()
        core.tick()
        self.transport.flush_early()
        await self.persist_and_promise(installed)
        self._report_roles()
        self._start_snapshot()
        if core.more_to_do or (core.commit_index() < core.durable_index and not core.members()):
            self._wake.set()

    async def persist_and_promise(self, installed: SnapshotHeader | None) -> None:
        """Finish a round: make everything durable, then send the acknowledgments and votes."""
        receiver = self.core.receiver
        if installed is not None or self.journal.dirty or (receiver is not None and receiver.dirty):
            started_s = self._clock.monotonic()
            await self._on_disk(lambda: self._persist(installed))
            self.on_persisted(self._clock.monotonic() - started_s)
            if receiver is not None and receiver.complete:
                self._wake.set()
        if installed is not None:
            self.snapshots.adopt(installed)
        self.core.note_durable()
        self._run_after_sync()
        self.transport.flush_late()

    def _persist(self, installed: SnapshotHeader | None = None) -> None:
        """Runs in a thread. The snapshot is renamed before the log is reset, so that a restart in between finds both."""
        if installed is not None:
            self.snapshots.install(installed)
        self.journal.sync()
        receiver = self.core.receiver
        if receiver is not None and receiver.dirty:
            try:
                self.snapshots.sync(receiver)
            except CorruptionError as cause:
                log.error("received snapshot is damaged, requesting it again", reason=cause.message)

    async def _decode_received(self) -> None:
        """Decode a fully received snapshot. This takes seconds, during which the server still forwards requests."""
        receiver, machine = self.core.receiver, self._state_machine
        if receiver is None or receiver.header is None or not isinstance(machine, PreparesRestore):
            return
        chunks = self.snapshots.chunks(receiver.header, staged=True)

        def decode() -> None:
            receiver.restore = machine.prepare_restore(chunks)

        await self._on_disk(decode)

    def _install_received(self) -> SnapshotHeader | None:
        receiver = self.core.receiver
        if receiver is None or not receiver.durable:
            return None
        header = receiver.header
        installed = header is not None and self.core.install(header, self.core.leader_peer())
        self.core.receiver = None
        if installed:
            return header
        receiver.discard()
        return None

    def _run_after_sync(self) -> None:
        waiting, self._after_sync = self._after_sync, []
        for call in waiting:
            call()

    def _report_roles(self) -> None:
        changes, self.core.role_changes = self.core.role_changes, []
        loop = asyncio.get_running_loop()
        for leads, term in changes:
            log.info(
                "leadership gained" if leads else "leadership lost",
                server=self.config.name,
                term=term,
            )
            for listener in self._listeners:
                loop.call_soon(listener, leads, term)

    def _set_timer(self) -> None:
        """Schedule a wakeup for the core's next deadline, unless an earlier one is pending."""
        loop = asyncio.get_running_loop()
        delay = max(0.0, self.core.next_deadline() - self._clock.monotonic()) + 0.0005
        wake_at = loop.time() + delay
        if self._timer is not None and not self._timer.cancelled():
            if loop.time() < self._timer.when() <= wake_at:
                return
            self._timer.cancel()
        self._timer = loop.call_at(wake_at, self._wake.set)

    def _post(self, action: Callable[[], None]) -> None:
        self._actions.append(action)
        self._wake.set()

    def _deliver(self, link: Link, size: int, message: Message) -> None:
        self._inbox.append((link, size, message))
        if not self.core.can_wait(message):
            self._wake.set()

    def _on_link(self, peer: PeerSpec, connected: bool) -> None:
        self._post(lambda: self.core.link_changed(peer, connected))

    def _standing_for(self, server_id: str) -> Standing:
        return self.core.standing_for(server_id)

    def _on_standing(self, peer: PeerSpec, standing: Standing) -> None:
        self._post(lambda: self.core.note_standing(peer, standing))

    def _on_applied(self, index: int) -> None:
        waiters = self._applied_waiters
        while waiters and waiters[0][0] <= index:
            future = heapq.heappop(waiters)[2]
            if not future.done():
                future.set_result(None)

    # ---- snapshots

    def _start_snapshot(self) -> None:
        if self._writing_snapshot:
            return
        header = self.core.snapshot_due()
        if header is None:
            return
        self._writing_snapshot = True
        produce = self._state_machine.snapshot()

        async def work() -> None:
            try:
                await self._on_snapshot_disk(lambda: self.snapshots.write(header, produce))
            except Exception as cause:
                # The log still holds everything; try again after a pause.
                if isinstance(cause, OSError):
                    log.error(
                        "snapshot could not be written, trying again",
                        index=header.index,
                        error=str(cause),
                    )
                else:
                    log.exception("snapshot could not be written", index=header.index)
                await asyncio.sleep(self.config.election_max_s)
                self._writing_snapshot = False
                return

            def adopt() -> None:
                self._writing_snapshot = False
                self.core.snapshot_written(header)
                log.info("snapshot written", index=header.index, term=header.term)

            self._post(adopt)

        self._snapshot_work.put_nowait(work)

    async def _run_snapshot_work(self) -> None:
        while True:
            # A local variable would keep the last snapshot's state in memory until the next snapshot.
            await (await self._snapshot_work.get())()


def _advice(cause: OSError) -> str:
    if cause.errno in (errno.ENOSPC, errno.EDQUOT):
        return "free up disk space and restart it"
    return (
        "check the disk and restart this server once it works, or point data_dir at another disk to join as a "
        "new server"
    )
