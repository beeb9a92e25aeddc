"""Dependencies shared by all runners on a node."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field

from nomadpy.agent import task_env
from nomadpy.agent.alloc_dir.task_dir import TaskDirectories
from nomadpy.agent.drivers.base import Driver
from nomadpy.agent.fencing.base import Watchdogs
from nomadpy.agent.hooks.order import HookOrder
from nomadpy.agent.runner.denied_users import DeniedUsers
from nomadpy.agent.runner.observers import TaskObserver
from nomadpy.agent.runner.results import Results
from nomadpy.agent.services.cluster_reads import ClusterReads
from nomadpy.agent.services.request_drain import RequestDrain
from nomadpy.agent.state.local_state import LocalState
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.calls.images import RegistryLogin
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.request_grace import request_grace_ns
from nomadpy.models.jobs.stack_meta import MAX_GRACE_PERIOD_S, is_converted
from nomadpy.models.jobs.task import Task
from nomadpy.models.nodes.node import Node
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy


@dataclass(frozen=True, kw_only=True)
class RunnerContext:
    """Created once by the agent. contacted: set once this agent process has reached a server.

    departing: set once the host is shutting down.
    unhealthy_check: describes a check that is keeping an allocation from becoming healthy, or returns "".
    exhausted_check: describes a check with `fail_deployment` that has used up its retries, or returns "".
    before_discard: see ExtensionPoints.
    before_removal: gets a terminal allocation and the time it arrived, just before its directory is removed.
    image_archive, registry_login: see NodeImages.archive and NodeImages.login.
    guard_volumes: gets an allocation ID, writable volumes and a callback for task events, and waits until they are safe to mount.
    """

    drivers: Mapping[str, Driver]
    directories: TaskDirectories
    reads: ClusterReads
    state: LocalState
    clock: Clock
    entropy: Entropy
    node: Callable[[], Node]
    region: str
    image_archive: Callable[..., Awaitable[AsyncIterator[bytes]]]
    max_kill_timeout_s: float = 30.0
    hooks: HookOrder = field(default_factory=HookOrder)
    contacted: asyncio.Event = field(default_factory=asyncio.Event)
    departing: asyncio.Event = field(default_factory=asyncio.Event)
    unhealthy_check: Callable[[Allocation], str] = lambda _: ""
    observers: Sequence[TaskObserver] = ()
    before_discard: Sequence[Callable[[Allocation, str, list[str]], Awaitable[None]]] = ()
    before_removal: Callable[[Allocation, int], Awaitable[None]] | None = None
    exhausted_check: Callable[[Allocation], str] = lambda _: ""
    guard_volumes: Callable[[str, list[str], Callable[[str], None]], Awaitable[None]] | None = None
    watchdogs: Watchdogs | None = None
    limits_imported_jobs: bool = False
    registry_login: Callable[[str, str], Awaitable[RegistryLogin]] | None = None
    results: Results | None = None
    request_drain: RequestDrain | None = None
    denied_users: DeniedUsers = field(default_factory=DeniedUsers)

    def kill_timeout_ns(self, task: Task, job: Job | None = None) -> int:
        """How long the task has to exit after its kill signal."""
        return self._limited_ns(task.kill_timeout, job)

    async def finish_requests(
        self, alloc: Allocation, say: Callable[[str], None], *, is_stopping: bool
    ) -> None:
        """Wait for a deregistered allocation's requests, up to its grace period. See RequestDrain.wait."""
        grace_ns = self._limited_ns(request_grace_ns(task_env.group_of(alloc)), alloc.job)
        if grace_ns and self.request_drain is not None:
            await self.request_drain.wait(alloc.id, grace_ns / 1e9, say, is_stopping=is_stopping)

    def _limited_ns(self, timeout_ns: int, job: Job | None) -> int:
        is_exempt = is_converted(job.meta if job else None) and not self.limits_imported_jobs
        limit_s = MAX_GRACE_PERIOD_S if is_exempt else self.max_kill_timeout_s
        return min(timeout_ns, int(limit_s * 1_000_000_000))
