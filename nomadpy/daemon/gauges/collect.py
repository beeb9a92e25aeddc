"""Collect an agent's gauges and state machine timers when /v1/metrics is scraped.

Gauges use Nomad's names. Host usage is measured in a thread, at most once per second. The
counters and timers for RPCs, proposals and plans are in rpc/dispatch.py and server/.
"""

import asyncio
import collections
import gc
import sys
from typing import TYPE_CHECKING, Any

from nomadpy.daemon.gauges.alerts import AlertGauges
from nomadpy.daemon.gauges.blocked import BlockedGauges
from nomadpy.daemon.gauges.broker import BrokerGauges
from nomadpy.daemon.gauges.job_health import JobHealthGauges
from nomadpy.daemon.gauges.jobs import JobSummaryGauges
from nomadpy.models.nodes.stats import HostStats
from nomadpy.pki.tls import TLSMaterial
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.metrics import Registry
from nomadpy.scheduler.capacity import fit
from nomadpy.server.storage.backup_policy import policy_snapshots

if TYPE_CHECKING:
    from nomadpy.agent.agent import Agent
    from nomadpy.agent.resources.stats import HostSampler
    from nomadpy.daemon.setup.server_process import ServerProcess

HOST_MAX_AGE_S = 1.0
OLDEST_GENERATION = 2


class HostFigures:
    """Host resource usage, measured in a thread and cached for HOST_MAX_AGE_S."""

    def __init__(self, sampler: HostSampler, clock: Clock) -> None:
        self._sampler = sampler
        self._clock = clock
        self._lock = asyncio.Lock()
        self._measured_s = 0.0
        self._ticks: dict[str, float] = collections.defaultdict(float)
        self.latest: HostStats | None = None

    async def fresh(self) -> HostStats:
        """Return the host's usage, at most HOST_MAX_AGE_S old."""
        async with self._lock:
            latest = self.latest
            if latest is None or self._clock.monotonic() - self._measured_s >= HOST_MAX_AGE_S:
                latest = await asyncio.to_thread(self._sampler.sample)
                now_s = self._clock.monotonic()
                if self.latest is not None:
                    for cpu in latest.cpu or ():
                        self._ticks[cpu.cpu] += cpu.total_ticks * (now_s - self._measured_s)
                self.latest, self._measured_s = latest, now_s
            return latest

    async def refresh(self) -> None:
        """Like `fresh`, for callers that read `latest` later."""
        await self.fresh()

    def collect(self, registry: Registry, labels: dict[str, str]) -> None:
        """Set the gauges of the latest measurement."""
        host = self.latest
        if host is None:
            return
        registry.gauge("nomad.client.uptime", host.uptime, **labels)
        if (memory := host.memory) is not None:
            for field in ("total", "available", "used", "free"):
                registry.gauge(
                    f"nomad.client.host.memory.{field}", getattr(memory, field), **labels
                )
        for cpu in host.cpu or ():
            cpu_labels = {**labels, "cpu": cpu.cpu}
            registry.gauge("nomad.client.host.cpu.total", cpu.total_percent, **cpu_labels)
            registry.total(
                "nomad.client.host.cpu.total_ticks_count", self._ticks[cpu.cpu], **cpu_labels
            )
            for field in ("total_percent", "total_ticks", "user", "system", "idle"):
                registry.gauge(f"nomad.client.host.cpu.{field}", getattr(cpu, field), **cpu_labels)
        for disk in host.disk_stats or ():
            cpu_labels = {**labels, "disk": disk.device}
            for name, value in (
                ("size", disk.size),
                ("used", disk.used),
                ("available", disk.available),
                ("used_percent", disk.used_percent),
                ("inodes_percent", disk.inodes_used_percent),
            ):
                registry.gauge(f"nomad.client.host.disk.{name}", value, **cpu_labels)


def certificate_gauges(registry: Registry, material: TLSMaterial, now_ns: int) -> None:
    """Set the remaining validity of this agent's certificates, which is negative once they expire."""
    for name, ends_ns in (("cert", material.not_after_ns), ("ca", material.ca_not_after_ns)):
        registry.gauge(f"nomad.agent.tls.{name}.expiration_seconds", (ends_ns - now_ns) / 1e9)


class RuntimeGauges:
    """Python runtime gauges. Asyncio tasks are reported as goroutines, their closest equivalent."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._pause_s = 0.0
        self._gc_started_s = 0.0

    def open(self) -> None:
        """Start timing garbage collections."""
        gc.callbacks.append(self._collecting)

    def close(self) -> None:
        """Stop measuring."""
        gc.callbacks.remove(self._collecting)

    def collect(self, registry: Registry) -> None:
        """Set the gauges."""
        registry.gauge("nomad.runtime.num_goroutines", len(asyncio.all_tasks()))
        registry.gauge("nomad.runtime.heap_objects", sys.getallocatedblocks())
        registry.gauge("nomad.runtime.total_gc_runs", sum(g["collections"] for g in gc.get_stats()))
        registry.gauge("nomad.runtime.total_gc_pause_ns", round(self._pause_s * 1e9))

    def _collecting(self, phase: str, info: dict[str, Any]) -> None:
        # Young generations are collected all the time and within microseconds; measuring would cost as much.
        if info["generation"] < OLDEST_GENERATION:
            return
        now_s = self._clock.monotonic()
        if phase == "start":
            self._gc_started_s = now_s
        else:
            self._pause_s += now_s - self._gc_started_s


class ServerGauges:
    """Gauges for the server's queues, Raft and state."""

    def __init__(
        self, server: ServerProcess, summaries: JobSummaryGauges, blocked: BlockedGauges
    ) -> None:
        self._server = server
        self._summaries = summaries
        self._blocked = blocked
        self._metrics = server.server.core.metrics
        self._broker = BrokerGauges(self._metrics, server.server.queue.broker)
        self._health = JobHealthGauges(self._metrics)
        self._alerts = AlertGauges(self._metrics)
        server.raft.on_persisted = self._persisted
        self._jobs_index = -1
        self._jobs: dict[str, int] = {}

    def collect(self, registry: Registry) -> None:
        """Set the gauges. Queues are the leader's; they are empty on other servers."""
        self._queues(registry)
        self._broker.update(self._server.store.snapshot())
        self._raft(registry)
        self._checks(registry)
        self._snapshots(registry)
        self._blocked.update(self._server.server.queue.blocked.evaluations())
        # Dashboards sum job metrics across servers, so only one server reports them.
        if self._server.server.duties.active:
            for status, count in self._job_status().items():
                registry.gauge(f"nomad.nomad.job_status.{status}", count)
            self._summaries.update(self._server.store.snapshot())
            self._health.update(self._server.store.snapshot())
            core, members = self._server.server.core, self._server.server.members
            self._alerts.update(
                core.snapshot(),
                [*members.backups(), *policy_snapshots(core.snapshot())],
                core.clock.now_ns(),
            )
        else:
            self._summaries.clear()
            self._health.clear()
            self._alerts.clear()

    def _persisted(self, seconds: float) -> None:
        if self._server.raft.is_leader:
            self._metrics.observe("nomad.raft.leader.dispatchLog", seconds * 1000)

    def _queues(self, registry: Registry) -> None:
        server = self._server.server
        blocked = server.queue.blocked
        broker = server.queue.broker.stats()
        for name, value in (
            ("broker.total_ready", broker.ready),
            ("broker.total_unacked", broker.unacked),
            ("broker.total_pending", broker.pending),
            ("broker.total_waiting", broker.delayed),
            ("broker.total_failed", broker.failed),
            ("broker.total_cancelable", 0),
            ("blocked_evals.total_blocked", len(blocked)),
            ("blocked_evals.total_escaped", blocked.escaped),
            ("blocked_evals.total_quota_limit", blocked.limited),
            ("plan.queue_depth", len(server.applier)),
            ("heartbeat.active", len(server.heartbeats) if server.duties.active else 0),
        ):
            registry.gauge(f"nomad.nomad.{name}", value)

    def _raft(self, registry: Registry) -> None:
        raft, members = self._server.raft, self._server.server.members
        voters = {peer.id for peer, _votes in raft.peers()}
        alive = sum(m.status == "alive" and m.hello.id in voters for m in members.all())
        healthy = bool(voters) and alive == len(voters) and raft.leader is not None
        stats = raft.stats()
        for name, value in (
            ("nomad.autopilot.healthy", int(healthy)),
            ("nomad.autopilot.failure_tolerance", max(0, alive - len(voters) // 2 - 1)),
            ("raft.peers", len(voters)),
            ("raft.is_leader", int(raft.is_leader)),
            ("raft.term", raft.term),
            ("raft.appliedIndex", raft.applied_index),
            ("raft.commitIndex", raft.commit_index),
            ("raft.lastIndex", raft.last_index),
            ("raft.last_contact_ms", raft.last_contact_s * 1000),
            ("raft.last_snapshot_index", float(stats["last_snapshot_index"])),
            ("raft.rounds", float(stats["rounds"])),
            ("raft.syncs", float(stats["syncs"])),
        ):
            registry.gauge(f"nomad.{name}", value)
        for silence_s in raft.follower_silences_s:
            registry.observe("nomad.raft.leader.lastContact", silence_s * 1000)

    def _checks(self, registry: Registry) -> None:
        verdict = self._server.server.state_check.verdict
        for name, value in (
            ("log_format", self._server.store.snapshot().log_format()),
            ("state_check.index", verdict.index),
            ("state_check.compared", verdict.compared),
            ("state_check.differing", len(verdict.odd)),
        ):
            registry.gauge(f"nomad.nomad.{name}", value)

    def _snapshots(self, registry: Registry) -> None:
        agent = self._server.server.snapshots
        if agent is not None:
            registry.gauge("nomad.nomad.snapshot_agent.saved", agent.saved)
            registry.gauge("nomad.nomad.snapshot_agent.failures_in_a_row", agent.failures_in_a_row)

    def _job_status(self) -> dict[str, int]:
        snapshot = self._server.store.snapshot()
        index = snapshot.table_index("jobs")
        if index != self._jobs_index:
            counts = collections.Counter(job.status for job in snapshot.jobs(None))
            self._jobs = {status: counts[status] for status in ("pending", "running", "dead")}
            self._jobs_index = index
        return self._jobs


class ClientGauges:
    """Gauges for the client's allocations and allocated resources."""

    def __init__(self, agent: Agent, host: HostFigures | None) -> None:
        """host: None disables host usage gauges."""
        self._agent = agent
        self._host = host

    def collect(self, registry: Registry) -> None:
        """Set the gauges, once the node has been fingerprinted."""
        registration = self._agent.registration
        node = registration.node
        if not node.id:
            return
        labels = {
            "node_id": node.id,
            "datacenter": node.datacenter,
            "node_class": node.node_class or "none",
            "node_pool": node.node_pool,
            "node_status": registration.status,
            "node_scheduling_eligibility": node.scheduling_eligibility or "eligible",
        }
        self._allocations(registry, labels)
        self._resources(registry, labels)
        if self._host is not None:
            self._host.collect(registry, labels)

    def _allocations(self, registry: Registry, labels: dict[str, str]) -> None:
        allocations = collections.Counter(blocked=0, migrating=0, pending=0, running=0, terminal=0)
        tasks = collections.Counter(pending=0, running=0, dead=0)
        for runner in self._agent.sync.runners.values():
            allocations[runner.stage] += 1
            for state in runner.states().values():
                tasks[state.state] += 1
        for name, count in allocations.items():
            registry.gauge(f"nomad.client.allocations.{name}", count, **labels)
        for name, count in tasks.items():
            registry.gauge(f"nomad.client.tasks.{name}", count, **labels)

    def _resources(self, registry: Registry, labels: dict[str, str]) -> None:
        node = self._agent.registration.node
        capacity = fit.capacity(node)
        used, max_memory_mb = fit.Amount(), 0
        for runner in self._agent.sync.runners.values():
            resources = runner.alloc.allocated_resources
            if runner.is_terminal or resources is None:
                continue
            used = used.plus(fit.resources_used(resources))
            max_memory_mb += sum(
                max(task.memory.memory_max_mb, task.memory.memory_mb)
                for task in (resources.tasks or {}).values()
            )
        for name, allocated, total in (
            ("cpu", used.cpu, capacity.cpu),
            ("memory", used.memory_mb, capacity.memory_mb),
            ("disk", used.disk_mb, capacity.disk_mb),
        ):
            registry.gauge(f"nomad.client.allocated.{name}", allocated, **labels)
            registry.gauge(f"nomad.client.unallocated.{name}", total - allocated, **labels)
        registry.gauge("nomad.client.allocated.max_memory", max_memory_mb, **labels)
        networks = node.node_resources.networks if node.node_resources is not None else None
        for network in networks or ():
            registry.gauge(
                "nomad.client.unallocated.network", network.mbits, device=network.device, **labels
            )
