"""The parts of alerting that need a real host: the leader's periodic host checks, and the notification workers."""

import asyncio
import contextlib
import os
from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from nomadpy.config.model import Config
from nomadpy.models.cluster.alerts import Delivery, HostCheckRequest, HostFinding, HostReport
from nomadpy.models.network.overlay import gateway_of
from nomadpy.rpc.dispatch import CallContext
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.network.http_proxy import ProxyRule
from nomadpy.subprocesses.pool import WorkerEndedError, WorkerPool, WorkerStartError
from nomadpy.subprocesses.shared_worker import SharedWorker

if TYPE_CHECKING:
    from nomadpy.agent.agent import Agent
    from nomadpy.agent.resources.disk_usage import VolumeUsage

DELIVERY_TIMEOUT_S = 30.0
MAX_RESULTS_IN_FLIGHT = 400
"""Each needs two file descriptors, of the 1,024 that a process usually has."""
_NOTIFICATIONS = "nomadpy.subprocesses.notifications"
_IDLE_S = 90.0
_RESCAN_S = 3.0
_NAMED_USERS = 3
_MIN_NAMED_BYTES = 10 << 20


class _DiskUsers(NamedTuple):
    """allocations: the bytes of each allocation, by a directory on their disk."""

    allocations: dict[str, dict[str, int]]
    volumes: list[VolumeUsage]

    def largest_on(self, path: str) -> str:
        """Return a clause that names the largest users of a directory's disk, or ""."""
        device = _device_of(path)
        sizes = [
            (size, f"allocation {alloc_id[:8]}")
            for directory, allocations in self.allocations.items()
            if _device_of(directory) == device
            for alloc_id, size in allocations.items()
        ]
        sizes += [
            (volume.used_bytes, f"volume {volume.name}")
            for volume in self.volumes
            if volume.disk.device == device
        ]
        named = [
            f"{name} ({size >> 20:,} MiB)"
            for size, name in sorted(sizes, reverse=True)[:_NAMED_USERS]
            if size >= _MIN_NAMED_BYTES
        ]
        return f", with the most used by {', '.join(named)}" if named else ""

    def volume_fix(self, path: str, used_bytes: int) -> str:
        """Return the next step if volumes hold most of a disk's data, or else ""."""
        device = _device_of(path)
        if 2 * sum(v.used_bytes for v in self.volumes if v.disk.device == device) <= used_bytes:
            return ""
        return "Delete data from the largest volume, move it with `nomadpy volume move`, or grow the file system."


def _device_of(path: str) -> int | None:
    try:
        return os.stat(path).st_dev
    except OSError:
        return None


class HostChecks:
    """Runs the inexpensive checks of `nomadpy doctor`."""

    def __init__(self, config: Config, clock: Clock, agent: Agent | None = None) -> None:
        self._agent = agent
        self._config = config
        self._clock = clock
        self._run: asyncio.Future[HostReport] | None = None
        self._full: set[tuple[str, str]] = set()

    async def handle(self, _: CallContext, request: HostCheckRequest) -> HostReport:
        """Serve Server.CheckHost and Client.CheckHost. Requests share a run, so a stuck disk holds only one thread."""
        now_ns = self._clock.now_ns()
        report = await self._measure(request, now_ns)
        known, self._full = (
            self._full,
            {(d.path, d.status) for d in report.disks if d.status != "ok"},
        )
        if self._agent is not None and self._full - known:
            # The volume that has just filled the disk was smaller at its last scan.
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_RESCAN_S):
                    await self._agent.volumes.meter.refresh()
            report = await self._measure(request, now_ns)
        if self._agent is None or (guard := self._agent.memory) is None:
            return report
        obstacle = guard.reservation.obstacle if guard.reservation else ""
        return replace(report, memory=guard.findings(), unreserved_reason=obstacle)

    async def _measure(self, request: HostCheckRequest, now_ns: int) -> HostReport:
        if self._run is None or self._run.done():
            self._run = asyncio.get_running_loop().run_in_executor(
                None, self._check, request, now_ns, self._disk_users()
            )
        return replace(await asyncio.shield(self._run), time=now_ns)

    def _disk_users(self) -> _DiskUsers:
        """Allocations are named by ID, because whoever can see a node's alerts may not see every namespace's jobs."""
        if (agent := self._agent) is None:
            return _DiskUsers({}, [])
        allocations = {
            disk or agent.config.alloc_dir: agent.disk_limits.users(disk)
            for disk in ("", *agent.container_files.separate_disks())
        }
        return _DiskUsers(allocations, agent.volumes.meter.usages())

    def _check(self, request: HostCheckRequest, now_ns: int, users: _DiskUsers) -> HostReport:
        from nomadpy.doctor.disks import measure_disks
        from nomadpy.doctor.reboots import reboot_reason
        from nomadpy.doctor.settings import check_certificates
        from nomadpy.doctor.shared_settings import shared_settings

        config = self._config
        certificates = (
            check_certificates(config, now_s=now_ns / 1e9) if config.tls.cert_file else []
        )
        return HostReport(
            time=now_ns,
            reboot_reason=reboot_reason(),
            settings=shared_settings(config),
            disks=tuple(
                HostFinding(
                    status=finding.status,
                    message=finding.message
                    + (users.largest_on(path) if "GiB free" in finding.message else ""),
                    fix=("GiB free" in finding.message and users.volume_fix(path, used))
                    or finding.fix,
                    path=path,
                    used_bytes=used,
                    free_bytes=free,
                )
                for path, used, free, finding in measure_disks(config, users.allocations)
            ),
            certificates=tuple(
                HostFinding(status=status, message=message, fix=fix)
                for _, status, message, fix in certificates
            ),
            unreachable=_unreachable(request.subnets)
            if request.subnets and os.geteuid() == 0
            else (),
        )


def _unreachable(subnets: Sequence[str]) -> tuple[str, ...]:
    from nomadpy.agent.overlay.host import routes
    from nomadpy.doctor import packets
    from nomadpy.doctor.firewall import TUNNEL_PORTS

    tunneled = {str(subnet) for device, subnet in routes() if device in TUNNEL_PORTS}
    return tuple(
        subnet
        for subnet in subnets
        if subnet in tunneled and packets.ping(packets.HOST, gateway_of(subnet))
    )


class WorkerSender:
    """Starts workers on demand. Teams' channels and the results of runs have their own, so they delay no other messages."""

    def __init__(self) -> None:
        self._workers: dict[tuple[bool, bool], WorkerPool[str] | SharedWorker[str]] = {}
        """By whether their deliveries are restricted, and whether they are results."""
        for is_restricted in (False, True):
            self._workers[is_restricted, False] = WorkerPool(
                _NOTIFICATIONS, str, processes=3, max_s=DELIVERY_TIMEOUT_S, idle_s=_IDLE_S
            )
            self._workers[is_restricted, True] = SharedWorker(
                _NOTIFICATIONS,
                "concurrent",
                reply=str,
                requests=MAX_RESULTS_IN_FLIGHT,
                max_s=DELIVERY_TIMEOUT_S,
                idle_s=_IDLE_S,
            )

    async def send(self, delivery: Delivery) -> str:
        """Return an error or ""."""
        is_restricted = delivery.reach is not None
        # A proxy would hide the real destination from the address check.
        if not is_restricted:
            delivery = replace(delivery, environment=ProxyRule.from_environment().variables())
        try:
            return await self._workers[is_restricted, delivery.is_result].request(delivery)
        except TimeoutError:
            return "timed out"
        except WorkerEndedError, WorkerStartError:
            return "the notification process failed; check the server's memory and process limits"

    async def close(self) -> None:
        """Stop the idle workers."""
        for worker in self._workers.values():
            await worker.close()
