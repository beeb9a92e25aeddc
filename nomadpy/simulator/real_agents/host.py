"""A client host: the real client as a process that can be killed, and everything that outlives it."""

import asyncio
from collections.abc import AsyncIterator

import msgspec

from nomadpy.agent.agent import Agent, Extensions, Overrides
from nomadpy.agent.alloc_dir.disk_migration import DiskMigration
from nomadpy.agent.csi.host import PluginHost
from nomadpy.agent.drivers.base import TaskConfig
from nomadpy.agent.garbage_collector import GarbageLimits
from nomadpy.agent.hooks.order import HookOrder
from nomadpy.agent.servers.link import Attachments, caller_of_servers
from nomadpy.agent.servers.server_list import ServerList
from nomadpy.agent.services.certificates import NoCredentials
from nomadpy.agent.settings import AgentConfig
from nomadpy.models.nodes.node import Node
from nomadpy.models.nodes.stats import HostStats, StreamFrame
from nomadpy.rpc.dispatch import Dispatcher
from nomadpy.rpc.pool import Pool
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.simulator.cluster import SimClient, SimCluster, machine_named
from nomadpy.simulator.loop import process_of
from nomadpy.simulator.real_agents.scripted_tasks import Script, ScriptedDriver
from nomadpy.simulator.real_agents.scripted_workers import Execution, ScriptedExchange
from nomadpy.simulator.real_agents.side_effects import AllocEffects, SideEffects, TaskEffects
from nomadpy.simulator.real_agents.storage import (
    DamageableState,
    HostDirectories,
    ProcessStorage,
)
from nomadpy.simulator.real_agents.watchdogs import SimWatchdogs

GARBAGE = GarbageLimits(interval_s=5.0, max_allocs=12)


class NoLogs:
    """A stub for task logs, because the simulator has no files."""

    async def frames(
        self,
        logs_dir: str,  # noqa: ARG002
        task: str,
        kind: str,
        *,
        offset: int,  # noqa: ARG002
        origin: str,  # noqa: ARG002
        follow: bool,  # noqa: ARG002
    ) -> AsyncIterator[StreamFrame]:
        """One frame."""
        yield StreamFrame(data=b"hello\n", file=f"alloc/logs/{task}.{kind}.0", offset=6)


class RealClient(SimClient):
    """Runs `nomadpy.agent.agent.Agent`. Its tasks survive an agent crash, but not a power loss."""

    def __init__(self, cluster: SimCluster, number: int) -> None:
        super().__init__(cluster, number)
        self.calm = False
        self.config = AgentConfig(
            name=self.name,
            http_addr=self.node.http_addr,
            machine=machine_named(self.name),
            fingerprint_interval_s=20.0,
            garbage=GARBAGE,
        )
        self.disk_migration: type[DiskMigration] | None = None
        self.state = DamageableState()
        self.directories = HostDirectories()
        self.effects = SideEffects()
        self.driver = ScriptedDriver("mock_driver", self._script)
        self.executions: list[Execution] = []
        self.storage: ProcessStorage | None = None
        self.csi_host: PluginHost | None = None
        # Allocations that lost a stored record, or lost a task to a power failure.
        self.lost: set[str] = set()
        self._process: Agent | None = None
        self._watchdogs: SimWatchdogs | None = None
        self._node_id = ""
        self._task_entropy = SeededEntropy(f"{cluster.seed}-{self.name}-tasks")

    @property
    def alive(self) -> bool:
        """Whether the agent is running."""
        return self._process is not None

    @property
    def node_id(self) -> str:
        """The node ID, or "" until the agent's first start has generated it."""
        return (self._process.node_id if self._process is not None else "") or self._node_id

    @property
    def running(self) -> list[str]:
        """Return the IDs of the allocations with running tasks on this host, even if the agent is down."""
        return list(dict.fromkeys(process.config.alloc_id for process in self.driver.running()))

    def start(self) -> None:
        """Start an agent process with the host's existing data, unless one is running."""
        if self.alive:
            return
        self.boots += 1
        cluster = self._cluster
        entropy = SeededEntropy(f"{cluster.seed}-{self.name}-{self.boots}")
        servers = ServerList([server.address for server in cluster.servers], entropy)
        dispatcher = self._new_dispatcher()
        pool = Pool(cluster.network.host(self.name, role="client"), dispatcher, entropy)
        storage = self.storage = ProcessStorage(entropy, self.state, self.directories)
        clock = cluster.clock_of(self.name)
        self._watchdogs = self._watchdogs or SimWatchdogs(self.driver, clock)

        def is_calm() -> bool:
            return self.calm

        agent = Agent(
            self.config,
            caller=caller_of_servers(pool, servers),
            drivers={self.driver.name: self.driver},
            fingerprint=self._fingerprint,
            host_stats=_host_stats,
            task_logs=NoLogs(),
            clock=clock,
            entropy=entropy,
            overrides=Overrides(
                watchdogs=self._watchdogs,
                state=storage.state,
                directories=storage.directories,
                credentials=NoCredentials(),
                csi_host=self.csi_host,
                open_worker=lambda task: ScriptedExchange(task, self.driver, self.executions),
                disk_migration=self.disk_migration,
            ),
            extensions=Extensions(
                servers=servers,
                more_hooks=HookOrder(
                    allocs=(AllocEffects("alloc-effect", self.effects, entropy, is_calm),),
                    tasks=(TaskEffects("task-effect", self.effects, entropy, is_calm),),
                ),
            ),
        )
        agent.register_endpoints(dispatcher)
        self._process = agent
        with process_of(self.name):
            self._task = cluster.tasks.start(
                self._live(agent, pool, servers), name=f"{self.name}-{self.boots}"
            )

    def _new_dispatcher(self) -> Dispatcher:
        return Dispatcher()

    async def _live(self, agent: Agent, pool: Pool, servers: ServerList) -> None:
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(agent.run(), name="agent")
                links = Attachments(pool, servers, agent.credentials, machine=self.config.machine)
                group.create_task(links.run(), name="attachments")
        except Exception as error:
            self._cluster.broken.append(f"the agent of {self.name} exited unexpectedly: {error!r}")
            raise
        finally:
            await pool.close()

    async def crash(self, *, power: bool) -> None:
        """Kill the agent. With `power`, also kill its tasks."""
        if self._process is None:
            return
        self._cluster.network.crash(self.name, silent=power)
        await self._end()
        if power:
            self.lost.update(self.running)
            self.driver.power_cut()
            assert self._watchdogs is not None
            self._watchdogs.retire(keep=())

    async def upgrade(self) -> None:
        """Stop the agent gracefully, and start a new one immediately."""
        if self._process is not None:
            self._cluster.network.crash(self.name)
            await self._end()
            self.start()

    async def _end(self) -> None:
        assert self.storage is not None
        self._node_id = self.node_id
        if self.storage.refused:
            # If the disk rejected writes, the next agent process may know less than this one.
            self.lost |= {record.alloc.id for record in self.state.records()}
        self.storage.end()
        self._process = None
        task, self._task = self._task, None
        if task is not None:
            task.cancel()
            await asyncio.wait([task])

    async def lose_state(self) -> None:
        """Corrupt the agent's state, so that it restarts empty and joins as a new node."""
        await self.crash(power=False)
        self._forget({record.alloc.id for record in self.state.records()})
        self.state = DamageableState()

    async def lose_alloc(self) -> None:
        """Corrupt one allocation's stored record."""
        await self.crash(power=False)
        if lost := self.state.lose_alloc(self._task_entropy):
            self._forget({lost})

    def _forget(self, alloc_ids: set[str]) -> None:
        self.lost |= alloc_ids
        # There is no longer any record of what hooks created for them.
        self.effects.made = {n: i for n, i in self.effects.made.items() if i not in alloc_ids}

    def calm_down(self) -> None:
        """Stop injecting random failures."""
        self.calm = True
        if self.storage is not None:
            self.storage.full = False

    async def _fingerprint(self) -> Node:
        # With a kernel version, the servers probe this node like a real one.
        attributes = {**(self.node.attributes or {}), "kernel.version": "simulated"}
        return msgspec.structs.replace(self.node, id="", secret_id="", attributes=attributes)

    def _script(self, task: TaskConfig) -> Script:
        """Return the script for one run of a task: its configured behavior, plus random failures."""
        entropy = self._task_entropy
        run_for = task.config.get("run_for")
        script = Script(
            runs_s=None if run_for is None else float(run_for),
            exit_code=int(task.config.get("exit_code", 0)),
            start_s=entropy.uniform(0.02, 0.4),
            stop_s=float(task.config.get("stop_for", 0.2)),
            begins_alone=entropy.uniform(0, 1) < 0.5,
        )
        if self.calm:
            return script
        roll = entropy.uniform(0, 1)
        if roll < 0.05:
            script.start_error = "the runtime is busy"
        elif roll < 0.2:
            script.runs_s = entropy.uniform(0.0, 15.0)
            script.exit_code = int(entropy.uniform(1, 120))
        elif roll < 0.3:
            script.stop_s = None
        elif roll < 0.35:
            script.refuses_stop = 2
        return script


async def _host_stats() -> HostStats:
    return HostStats(uptime=5)
