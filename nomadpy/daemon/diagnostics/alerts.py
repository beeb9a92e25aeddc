"""The parts of alerting that need a real host: the leader's periodic host checks, and the notification workers."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Sequence

from msgspec.structs import replace

from nomadpy.config.model import Config
from nomadpy.models.cluster.alerts import Delivery, HostCheckRequest, HostFinding, HostReport
from nomadpy.models.network.overlay import gateway_of
from nomadpy.rpc.dispatch import CallContext
from nomadpy.runtime.clock import Clock
from nomadpy.workers.pool import WorkerEndedError, WorkerPool, WorkerStartError

DELIVERY_TIMEOUT_S = 30.0


class HostChecks:
    """Runs the inexpensive checks of `nomadpy doctor`."""

    def __init__(self, config: Config, clock: Clock) -> None:
        self._config = config
        self._clock = clock
        self._run: asyncio.Future[HostReport] | None = None

    async def handle(self, _: CallContext, request: HostCheckRequest) -> HostReport:
        """Serve Server.CheckHost and Client.CheckHost. Requests share a run, so a stuck disk holds only one thread."""
        now_ns = self._clock.now_ns()
        if self._run is None or self._run.done():
            self._run = asyncio.get_running_loop().run_in_executor(
                None, self._check, request, now_ns
            )
        return replace(await asyncio.shield(self._run), time=now_ns)

    def _check(self, request: HostCheckRequest, now_ns: int) -> HostReport:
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
                    message=finding.message,
                    fix=finding.fix,
                    path=path,
                    used_bytes=used,
                    free_bytes=free,
                )
                for path, used, free, finding in measure_disks(config)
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
    """Starts workers on demand. Teams' channels have their own, so they cannot delay the operators' messages."""

    def __init__(self) -> None:
        self._trusted, self._restricted = (
            WorkerPool(
                "nomadpy.workers.notifications",
                str,
                processes=3,
                max_s=DELIVERY_TIMEOUT_S,
                idle_s=90,
            )
            for _ in range(2)
        )

    async def send(self, delivery: Delivery) -> str:
        """Return an error or ""."""
        try:
            if delivery.reach is not None:
                # A proxy would hide the real destination from the address check.
                return await self._restricted.ask(delivery)
            return await self._trusted.ask(replace(delivery, environment=_proxy_environment()))
        except TimeoutError:
            return "timed out"
        except (WorkerEndedError, WorkerStartError):
            return "the notification process failed; check the server's memory and process limits"

    async def close(self) -> None:
        """Stop the idle workers."""
        await self._trusted.close()
        await self._restricted.close()


def _proxy_environment() -> dict[str, str]:
    names = ("http_proxy", "https_proxy", "no_proxy")
    environment = {name: os.environ.get(name) or os.environ.get(name.upper(), "") for name in names}
    environment["no_proxy"] += ",localhost,127.0.0.0/8,::1"
    return environment
