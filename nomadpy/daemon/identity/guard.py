"""Quarantine this agent if another machine has its identity, before it starts or as soon as it finds out."""

import asyncio
import contextlib
import signal
from collections.abc import AsyncIterator, Callable
from pathlib import Path

from nomadpy.config.addresses import join_host_port, split_host_port
from nomadpy.config.identity.machine import IdentityFiles, MachineRecord, this_machine
from nomadpy.config.interfaces import host_network
from nomadpy.config.model import Config
from nomadpy.daemon.certificates.agent_tls import AgentTls
from nomadpy.daemon.identity.claimant import REPEAT_S, Claimant
from nomadpy.daemon.process import Node
from nomadpy.daemon.settings import SERVER_ID_FILE
from nomadpy.models.cluster.joining import REJECTED
from nomadpy.models.cluster.machines import IdentityClaim, Machine
from nomadpy.rpc.dispatch import Dispatcher
from nomadpy.rpc.pool import Pool
from nomadpy.rpc.revocation_gate import GatedNetwork
from nomadpy.rpc.tls_network import TLSNetwork
from nomadpy.runtime import logs
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.ticks import next_tick
from nomadpy.runtime.files.data_dir_lock import lock_data_dir
lazy from nomadpy.agent.state.local_state import SQLiteState
lazy from nomadpy.daemon.host_cleanup import clean_up

log = logs.get(__name__)

POLL_S = 2.0
WATCH_FORMER_ADDRESS_S = 7 * 24 * 3600


class IdentityGuard:
    """One guard serves a process through all of its restarts in place. Methods raise OSError and ConfigError."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._files = IdentityFiles(config)
        self._machine: Machine | None = None
        self._record: MachineRecord | None = None
        self._former_servers: list[str] = []
        self._holder = ""

    async def is_copy(self) -> bool:
        """Decide before any role starts. On the machine that it last ran on, this contacts nobody."""
        running_on = self._machine
        machine = self._machine = this_machine(host_network(self._config))
        record = self._record = self._files.record()
        self._holder = self._holder or self._files.holder()
        if self._holder or record is None or record.machine == str(machine):
            return bool(self._holder)
        if running_on is not None and running_on.hardware == machine.hardware:
            return False  # This process saw the address change.
        log.warning(
            "this disk last ran elsewhere; checking that the original host is gone",
            previous=Machine.parse(record.machine).address,
            address=machine.address,
        )
        self._former_servers = record.servers
        with lock_data_dir(Path(self._config.data_dir)):
            async with self._claimant() as claimant:
                self._holder = await claimant.before_start(record.machine, record.servers)
        return bool(self._holder)

    async def until_displaced(self, node: Node) -> None:
        """Keep the record current, and return if another machine turns out to have the identity."""
        loop = asyncio.get_running_loop()
        next_claim_s = loop.time() + POLL_S
        while not self._holder:
            try:
                await self._save_record(node)
                if loop.time() >= next_claim_s and self._is_in_doubt(node):
                    self._holder = await self._claim_again(node)
                    next_claim_s = loop.time() + REPEAT_S
            except (NomadError, OSError) as error:
                log.warning("failed to check this host's identity", error=str(error))
                await asyncio.sleep(REPEAT_S)
            await next_tick(POLL_S)
            if node.server is not None:
                self._holder = self._holder or node.server.server.claims.displaced_by

    async def quarantine(self, notify: Callable[[str], None]) -> None:
        """Run nothing until SIGINT or SIGTERM, except to report this copy. notify: sends a state to systemd."""
        assert self._machine is not None
        holder = Machine.parse(self._holder)
        fix = f"nomadpy cluster add -node NEW_NAME root@{self._machine.host}"
        log.error(
            "another machine has this host's identity, so this copy runs nothing",
            other=holder.address,
            to_add_it_as_a_new_host=fix,
            if_the_other_is_gone_for_good=f"delete {self._files.quarantine_file}, and restart the agent",
        )
        notify(f"READY=1\nSTATUS=Quarantined as a copy of {holder.host}. To add it, run: {fix}")
        # A copied directory on the same hardware would stop the original's tasks.
        if self._config.client.enabled and holder.hardware != self._machine.hardware:
            await self._stop_workloads()
        self._files.quarantine(self._holder)
        stopped = asyncio.Event()
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(signal.SIGINT, stopped.set)
        loop.add_signal_handler(signal.SIGTERM, stopped.set)
        with lock_data_dir(Path(self._config.data_dir)):
            async with self._claimant() as claimant, asyncio.TaskGroup() as group:
                reports = group.create_task(claimant.report_quarantine(self._servers()))
                await stopped.wait()
                reports.cancel()

    def _is_in_doubt(self, node: Node) -> bool:
        """The servers ignore or reject a second machine. A moved server that leads may have nobody to do that."""
        if node.server is None:
            return node.agent is not None and node.agent.registration.problem.startswith(REJECTED)
        raft = node.server.raft
        if not raft.is_leader:
            return raft.initialized and raft.leader is None
        is_recent = node.server.server.claims.running_for_s() < WATCH_FORMER_ADDRESS_S
        return bool(self._former_servers) and is_recent

    async def _claim_again(self, node: Node) -> str:
        leading_for_s = 0.0
        if node.server is not None and node.server.raft.is_leader:
            leading_for_s = node.server.server.claims.running_for_s()
        async with self._claimant(node) as claimant:
            return await claimant.while_running(self._servers(), leading_for_s)

    def _servers(self) -> list[str]:
        servers = [*self._former_servers, *(self._record.servers if self._record else ())]
        if self._holder and self._config.server.enabled:
            # An only server knows no other address. The holder has the same configuration, and so the same port.
            _, port = split_host_port(host_network(self._config).advertise("rpc"))
            servers.append(join_host_port(Machine.parse(self._holder).host, port))
        return servers

    async def _save_record(self, node: Node) -> None:
        peers = [peer.rpc for peer in node.server.configuration()] if node.server else []
        record = MachineRecord(str(self._machine), sorted(node.server_addresses()), sorted(peers))
        if record != self._record:
            await asyncio.to_thread(self._files.save, record)
            self._record = record

    async def _stop_workloads(self) -> None:
        def report(step: str) -> None:
            log.info("stopping this copy's workloads", step=step)

        try:
            await asyncio.to_thread(clean_up, self._config, report, force=True)
        except (NomadError, OSError) as error:
            log.error("failed to clean up on this copy; power it off", error=str(error))

    @contextlib.asynccontextmanager
    async def _claimant(self, node: Node | None = None) -> AsyncIterator[Claimant]:
        config = self._config
        tls = AgentTls(config, SystemClock())
        network = node.network if node else None
        network = network or TLSNetwork(
            tls.material if config.tls.rpc else None,
            role="server" if config.server.enabled else "client",
            region=config.region,
        )
        pool = Pool(GatedNetwork(network, tls.gate), Dispatcher(), SystemEntropy())
        try:
            yield Claimant(pool, await self._claim(node))
        finally:
            await pool.close()

    async def _claim(self, node: Node | None) -> IdentityClaim:
        machine = str(self._machine)
        if self._config.server.enabled:
            server_id = (self._files.directory / SERVER_ID_FILE).read_text().strip()
            return IdentityClaim(machine=machine, server_id=server_id)
        if node is not None and node.agent is not None:
            node_id, secret_id = node.agent.credentials()
        else:
            node_id, secret_id = await _stored_credentials(self._files.directory)
        return IdentityClaim(machine=machine, node_id=node_id, secret_id=secret_id)


async def _stored_credentials(state_dir: Path) -> tuple[str, str]:
    state = SQLiteState(state_dir / "client.db")
    try:
        identity = await state.node()
    finally:
        await state.close()
    return (identity.id, identity.secret) if identity else ("", "")
