"""The agent test environment: a simulated driver, in-memory servers, an event loop clock and job builders."""

import asyncio
import secrets
from collections.abc import AsyncIterator, Callable
from typing import Any

import msgspec

from nomadpy.agent.agent import Agent, Extensions, Overrides
from nomadpy.agent.alloc_dir.task_dir import MemoryDirectories, TaskDirectories
from nomadpy.agent.devices.manager import Devices
from nomadpy.agent.drivers.base import Driver
from nomadpy.agent.drivers.mock import MockDriver
from nomadpy.agent.hooks.order import HookOrder
from nomadpy.agent.services.certificates import Credentials, NoCredentials
from nomadpy.agent.settings import AgentConfig
from nomadpy.agent.state.local_state import LocalState, MemoryState
from nomadpy.agent.template.worker_client import DirectRenderer
from nomadpy.models import calls
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.envelope import Answer
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.lifecycle import TaskLifecycle
from nomadpy.models.jobs.resources import (
    AllocatedCpuResources,
    AllocatedMemoryResources,
    AllocatedResources,
    AllocatedSharedResources,
    AllocatedTaskResources,
)
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.models.jobs.task import Task
from nomadpy.models.jobs.task_blocks import RestartPolicy
from nomadpy.models.network.requests import InProgress, InProgressRequest
from nomadpy.models.nodes.node import Node, NodeResources
from nomadpy.models.nodes.stats import HostStats, StreamFrame
from nomadpy.models.nodes.volume_conflict import CopiesReply
from nomadpy.rpc.method import Method, StreamMethod
from nomadpy.rpc.methods import (
    allocs,
    host_volumes,
    nodes,
    requests,
    service_registrations,
    variables,
)
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import NoLeaderError, NotFoundError, UnreachableError
from nomadpy.simulator.real_agents.scripted_tasks import ScriptedDriver

SECOND = 1_000_000_000
_WORKER_ID = secrets.token_hex(6)
EPOCH_NS = 1_795_000_000 * SECOND


class LoopClock:
    """The loop's time, virtual or real."""

    def now_ns(self) -> int:
        return EPOCH_NS + int(self.monotonic() * SECOND)

    def monotonic(self) -> float:
        return asyncio.get_running_loop().time()


class FakeServers:
    """The servers' side of an agent's calls."""

    def __init__(self) -> None:
        self.up = True
        self.index = 10
        self.restored = 0
        self.desired: dict[str, Allocation] = {}
        self.reported: dict[str, Allocation] = {}
        self.others: dict[str, Allocation] = {}  # Allocations on other nodes.
        self.down_nodes: set[str] = set()
        self.reports: list[Allocation] = []
        self.batches: list[int] = []
        self.node: Node | None = None
        self.registrations: list[Node] = []
        self.node_events: list[str] = []
        self.heartbeats: list[float] = []
        self.statuses: list[str] = []
        self.ttl_ns = 10 * SECOND
        self.sign: Callable[[calls.TaskCertificateRequest], calls.TaskCertificateReply] | None = (
            None
        )
        self.identities: list[calls.SignedIdentity] = []
        self.node_jwt, self.node_jwt_expiry = "", 0
        self.signed = 0
        self.variable = b'"blue"'
        self.read: list[calls.Read] = []
        self.services: dict[str, ServiceRegistration] = {}
        self.service_mark = 0
        self.in_progress: Callable[[InProgressRequest], InProgress] = lambda _: InProgress()
        self._moved = asyncio.Event()

    def want(self, alloc: Allocation) -> None:
        """Place or change an allocation."""
        self.index += 1
        self.desired[alloc.id] = msgspec.structs.replace(alloc, alloc_modify_index=self.index)
        self._advance_index()

    def change(self, alloc_id: str, **changes: Any) -> None:
        self.want(msgspec.structs.replace(self.desired[alloc_id], **changes))

    def forget(self, alloc_id: str) -> None:
        self.index += 1
        del self.desired[alloc_id]
        self._advance_index()

    def restore(self, desired: dict[str, Allocation], reported: dict[str, Allocation]) -> None:
        """Restore an earlier state at a new index, with the allocations' earlier versions."""
        self.index += 1
        self.restored = self.index
        self.desired, self.reported = dict(desired), dict(reported)
        self._advance_index()

    def stop(self, up: bool) -> None:
        self.up = up
        self._advance_index()

    def _advance_index(self) -> None:
        self._moved.set()
        self._moved = asyncio.Event()

    def lose_services(self) -> None:
        """Drop the services, as when the node is marked down."""
        self.services.clear()
        self.service_mark += 1

    def _report_services(self, request: calls.ServiceReport) -> calls.ServiceReported:
        kept = {
            i: row
            for i, row in self.services.items()
            if not request.whole and row.alloc_id not in request.services
        }
        new = {row.id: row for rows in request.services.values() for row in rows}
        if {**kept, **new} != self.services:
            self.services, self.service_mark = {**kept, **new}, self.service_mark + 1
        return calls.ServiceReported(mark=self._mark())

    def _mark(self) -> str:
        return f"{len(self.services)}.{self.service_mark}"

    def status(self, alloc_id: str) -> str:
        return self.reported[alloc_id].client_status if alloc_id in self.reported else ""

    async def until(self, condition: Callable[[], Any], *, within_s: float = 120.0) -> None:
        """Wait for a state (polling: virtual time costs nothing)."""
        async with asyncio.timeout(within_s):
            while not condition():
                await asyncio.sleep(0.05)

    def open(self, method: StreamMethod[Any], request: msgspec.Struct) -> Any:
        raise UnreachableError("no streams here")

    async def call(
        self, method: Method[Any, Any], request: Any, *, timeout_s: float | None = None
    ) -> Any:
        await asyncio.sleep(0.001)
        if not self.up:
            raise UnreachableError("connection refused")
        match method:
            case nodes.REGISTER:
                self.node = request.node
                self.registrations.append(request.node)
                return calls.NodeReply(index=self.index, ttl_ns=self.ttl_ns)
            case nodes.HEARTBEAT:
                if self.node is None or self.node.id != request.node_id:
                    raise NotFoundError("node not found")
                self.heartbeats.append(asyncio.get_running_loop().time())
                self.statuses.append(request.status)
                return calls.NodeReply(index=self.index, ttl_ns=self.ttl_ns, services=self._mark())
            case service_registrations.REPORT:
                return self._report_services(request)
            case requests.IN_PROGRESS:
                return self.in_progress(request)
            case allocs.RENEW_LEASE:
                return calls.LeaseReply(granted=True)
            case nodes.EMIT_EVENT:
                self.node_events.append(request.message)
                return calls.IndexReply(index=self.index)
            case nodes.CLIENT_ALLOCS:
                return await self._client_allocs(request)
            case allocs.GET:
                await asyncio.sleep(0.05)
                alloc = self.others.get(request.id) or self.desired.get(request.id)
                if alloc is None:
                    raise NotFoundError("alloc not found")
                return Answer(body=msgspec.json.encode(alloc))
            case nodes.GET:
                status = "down" if request.id in self.down_nodes else "ready"
                return Answer(body=msgspec.json.encode(Node(id=request.id, status=status)))
            case allocs.GET_MANY:
                matching = [self.desired[i] for i in request.ids if i in self.desired]
                return calls.AllocsGetReply(allocs=matching)
            case nodes.UPDATE_ALLOCS:
                self.batches.append(len(request.allocs))
                for alloc in request.allocs:
                    self.reported[alloc.id] = alloc
                    self.reports.append(alloc)
                    if alloc.id in self.desired:
                        self.desired[alloc.id] = msgspec.structs.replace(
                            self.desired[alloc.id], client_status=alloc.client_status
                        )
                return calls.IndexReply(index=self.index)
            case allocs.SIGN_CERTIFICATE:
                if self.sign is None:
                    raise NoLeaderError
                self.signed += 1
                return self.sign(request)
            case nodes.SIGN_IDENTITY:
                return calls.NodeIdentityReply(jwt=self.node_jwt, expires_ns=self.node_jwt_expiry)
            case allocs.SIGN_IDENTITIES:
                return calls.SignIdentitiesReply(identities=self.identities)
            case host_volumes.NEWEST_COPIES:
                return CopiesReply(is_tracked=True)
            case variables.GET:
                self.read.append(request)
                return Answer(body=self.variable)
        raise AssertionError(method)

    async def _client_allocs(self, request: calls.ClientAllocsRequest) -> Any:
        end = asyncio.get_running_loop().time() + request.options.wait_ns / SECOND
        while self.index <= request.options.min_index:
            moved = self._moved
            remaining_s = end - asyncio.get_running_loop().time()
            if remaining_s <= 0:
                break
            try:
                async with asyncio.timeout(remaining_s):
                    await moved.wait()
            except TimeoutError:
                break
            if not self.up:
                raise UnreachableError("connection reset")
        return calls.ClientAllocsReply(
            index=self.index,
            allocs={k: a.alloc_modify_index for k, a in self.desired.items()},
            restored=self.restored,
        )


class NoLogs:
    """A task log stub that writes no files."""

    async def frames(
        self, logs_dir: str, task: str, kind: str, *, offset: int, origin: str, follow: bool
    ) -> AsyncIterator[StreamFrame]:
        yield StreamFrame(data=b"hello\n", file=f"alloc/logs/{task}.{kind}.0", offset=6)


def task(
    name: str = "task",
    *,
    hook: str = "",
    sidecar: bool = False,
    attempts: int = 0,
    delay_s: float = 1.0,
    interval_s: float = 600.0,
    mode: str = "fail",
    **kwargs: Any,
) -> Task:
    return Task(
        name=name,
        driver=kwargs.pop("driver", "scripted"),
        kill_timeout=kwargs.pop("kill_timeout", 5 * SECOND),
        lifecycle=TaskLifecycle(hook=hook, sidecar=sidecar) if hook else None,
        restart_policy=RestartPolicy(
            attempts=attempts,
            delay=int(delay_s * SECOND),
            interval=int(interval_s * SECOND),
            mode=mode,
        ),
        **kwargs,
    )


def allocation(
    *tasks: Task,
    number: int = 1,
    kind: str = "service",
    group: dict[str, Any] | None = None,
    **kwargs: Any,
) -> Allocation:
    """An allocation of job `web`, group `g`; `group` are fields of the group."""
    chosen = list(tasks) or [task()]
    job = Job(
        id="web",
        name="web",
        namespace="default",
        region="global",
        type=kind,
        task_groups=[TaskGroup(name="g", count=1, tasks=chosen, **(group or {}))],
    )
    job = msgspec.structs.replace(job, **kwargs.pop("job", {}))
    resources = AllocatedResources(
        tasks={
            t.name: AllocatedTaskResources(
                cpu=AllocatedCpuResources(cpu_shares=100),
                memory=AllocatedMemoryResources(memory_mb=64),
            )
            for t in chosen
        },
        shared=AllocatedSharedResources(disk_mb=300),
    )
    fields: dict[str, Any] = {
        "id": f"{number:08d}-0000-4000-8000-000000000000",
        "namespace": "default",
        "name": f"web.g[{number - 1}]",
        "node_id": "node",
        "job_id": "web",
        "job": job,
        "task_group": "g",
        "desired_status": "run",
        "client_status": "pending",
        "allocated_resources": resources,
    }
    return Allocation(**{**fields, **kwargs})


def host_alloc_id(number: int = 1) -> str:
    """An ID for an allocation with real processes.

    Cgroups are named after it, so parallel test workers that used the same ID would kill each other's tasks.
    """
    return f"{number:08d}-0000-4000-8000-{_WORKER_ID}"


class World:
    """Servers, a driver and the state that survives agent restarts. `agent()` creates the next agent."""

    def __init__(self) -> None:
        self.servers = FakeServers()
        self.driver = ScriptedDriver()
        self.state: LocalState = MemoryState()
        self.directories: TaskDirectories = MemoryDirectories()
        self.drivers: dict[str, Driver] = {"mock_driver": MockDriver(LoopClock())}

    def agent(
        self,
        *,
        credentials: Credentials | None = None,
        devices: Devices | None = None,
        hooks: HookOrder | None = None,
        observers=(),
        connect_vault=None,
        **config: Any,
    ) -> Agent:
        async def fingerprint() -> Node:
            return Node(
                attributes={"kernel.name": "linux", "cpu.arch": "amd64"},
                node_resources=NodeResources(),
            )

        async def host_stats() -> HostStats:
            return HostStats(uptime=5)

        return Agent(
            AgentConfig(name="n1", **config),
            caller=self.servers,
            drivers={"scripted": self.driver, **self.drivers},
            fingerprint=fingerprint,
            host_stats=host_stats,
            task_logs=NoLogs(),
            clock=LoopClock(),
            entropy=SeededEntropy(7),
            extensions=Extensions(devices=devices, more_hooks=hooks, observers=observers),
            overrides=Overrides(
                state=self.state,
                directories=self.directories,
                credentials=credentials or NoCredentials(),
                renderer=DirectRenderer(),
                connect_vault=connect_vault,
            ),
        )

    def running(self, **config: Any) -> RunningAgent:
        """Run an agent for the duration of a block, and kill it on exit."""
        return RunningAgent(self.agent(**config))


class RunningAgent:
    def __init__(self, agent: Agent) -> None:
        self.agent = agent

    async def __aenter__(self) -> Agent:
        self._group = asyncio.TaskGroup()
        await self._group.__aenter__()
        self._task = self._group.create_task(self.agent.run(), name="agent")
        return self.agent

    async def __aexit__(self, *error: Any) -> None:
        self._task.cancel()
        await self._group.__aexit__(None, None, None)


def kinds(alloc: Allocation, name: str = "task") -> list[str]:
    """The types of a task's events."""
    assert alloc.task_states is not None
    return [event.type for event in alloc.task_states[name].events or []]
