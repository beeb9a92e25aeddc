"""Assemble one server's process: state, log, Raft, RPC handlers and the RPC listener.

All I/O dependencies are injected, so the daemon and the simulator build the same server.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

import msgspec

from nomadpy.fsm.apply import StateMachine
from nomadpy.fsm.codec import EntryCodec
from nomadpy.jobspec.findings.cluster import BlockCheck
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.calls import ServerAddress
from nomadpy.pki.keyring import Keyring
from nomadpy.raft.config import PeerSpec, RaftConfig
from nomadpy.raft.main_loop import RunBlocking, exit_process
from nomadpy.raft.node import RaftNode
from nomadpy.raft.storage.file_operations import Files
from nomadpy.rpc.dispatch import Dispatcher
from nomadpy.rpc.listener import Listener
from nomadpy.rpc.network import Network
from nomadpy.rpc.pool import Pool
from nomadpy.rpc.revocation_gate import GatedNetwork, PeerGate
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.event_loop.loop_clock import LoopClock
from nomadpy.runtime.metrics import Registry
from nomadpy.server.cluster.peers.upgrade_timer import UpgradeTimer
from nomadpy.server.core_server import CoreServer
from nomadpy.server.kernel.fsm_timing import MeasuredStateMachine
from nomadpy.server.kernel.long_work import RunBlocking as RunScheduler
from nomadpy.server.kernel.settings import ServerSettings
from nomadpy.server.kernel.web import Web, no_web
from nomadpy.state.engine.modules import Schema
from nomadpy.state.engine.store import StateStore
from nomadpy.state.schema import CLUSTER


class BaseServerProcess[S: CoreServer]:
    """A server and its listener. `open` binds the port; `run` serves until canceled and then closes
    everything.
    """

    server_class: type[S]
    schema: Schema
    """The state modules of the core and of that server's features."""
    job_checks: Sequence[BlockCheck] = ()
    """The client's checks for submitted jobs."""

    def __init__(
        self,
        settings: ServerSettings,
        raft_config: RaftConfig,
        *,
        network: Network,
        listen: str,
        files: Files,
        clock: Clock,
        entropy: Entropy,
        make_root_key: Callable[[], Awaitable[RootKey]],
        run_scheduler: RunScheduler,
        run_disk: RunBlocking | None = None,
        fatal: Callable[[str], None] = exit_process,
        max_streams_per_address: int = 1000,
        metrics: Registry | None = None,
        keyring: Keyring | None = None,
        web: Web = no_web,
        gate: PeerGate | None = None,
    ) -> None:
        """listen: host:port to bind. keyring: None keeps key-encryption keys in the state. metrics: None uses a private registry. web: the HTTP client for identity providers.

        gate: holds the revocations that were saved before a restart. Raises CorruptionError if the data on disk is corrupt."""
        metrics = metrics or Registry(clock)
        clock = self._clock = LoopClock(clock)
        self.gate = gate or PeerGate()
        network = GatedNetwork(network, self.gate)
        self.store = StateStore(self.schema)
        codec = EntryCodec(self.schema)
        self.state_machine = StateMachine(self.store, codec, reads=settings.log_formats)
        self.raft = RaftNode(
            msgspec.structs.replace(
                raft_config, formats=settings.log_formats, machine=settings.machine
            ),
            MeasuredStateMachine(self.state_machine, metrics),
            network=network,
            files=files,
            clock=clock,
            entropy=entropy,
            run_blocking=run_disk,
            fatal=fatal,
        )
        self.dispatcher = Dispatcher(metrics)
        self.pool = Pool(network, self.dispatcher, entropy)
        self.server = self.server_class(
            settings,
            codec=codec,
            store=self.store,
            raft=self.raft,
            bootstrap=self._bootstrap,
            configuration=self.configuration,
            dispatcher=self.dispatcher,
            pool=self.pool,
            clock=clock,
            entropy=entropy,
            run_blocking=run_scheduler,
            make_root_key=make_root_key,
            metrics=metrics,
            keyring=keyring or Keyring(),
            upgrade_timer=UpgradeTimer(
                files, raft_config.data_dir, log_format=settings.log_formats[1], term=self.raft.term
            ),
            web=web,
            job_checks=self.job_checks,
            gate=self.gate,
        )
        self.server.members.found = self.raft.transport.found_at
        self.server.members.durable = self.raft.core.durable
        self.server.members.remember = self.raft.core.remember
        self.state_machine.on_checkpoint = self.server.state_check.checkpoint
        self._follow_format()
        self.store.subscribe(lambda _changes: self._follow_format(), [CLUSTER.name])
        self.listener = Listener(
            network,
            self.dispatcher,
            raft=self.raft.serve,
            on_disconnect=self.server.connection_ended,
            max_streams_per_address=max_streams_per_address,
        )
        self._listen = listen

    def _follow_format(self) -> None:
        self.raft.require_format(self.store.snapshot().log_format())

    async def open(self) -> None:
        """Bind the port. Raises ConfigError if that fails."""
        await self.listener.start(self._listen)

    async def run(self) -> None:
        """Serve until canceled; `open` must have been called."""
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(
                    self._clock.run(lambda: len(self.configuration()) != 1), name="loop-clock"
                )
                tasks.create_task(self.server.run(), name="server")
        finally:
            await self.listener.close()
            await self.pool.close()

    def configuration(self) -> list[ServerAddress]:
        """Return the servers in the current Raft configuration."""
        if not self.raft.initialized:
            return []
        return [
            ServerAddress(id=peer.id, name=peer.name, rpc=peer.address)
            for peer, _voter in self.raft.peers()
        ]

    async def _bootstrap(self, servers: list[ServerAddress]) -> None:
        await self.raft.bootstrap([PeerSpec(s.id, s.name, s.rpc) for s in servers])
