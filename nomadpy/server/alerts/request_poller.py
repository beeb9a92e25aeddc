"""Fetch the request figures of the services whose counters suggest errors or slowness."""

import asyncio
from collections.abc import Iterable, Iterator

from nomadpy.models.network.requests import RequestFigures
from nomadpy.runtime import logs
from nomadpy.runtime.units import SECOND
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.observability.requests.figures import request_figures
from nomadpy.server.workloads.deployments.traffic import ServiceKey

log = logs.get(__name__)

INTERVAL_S = 20.0
WINDOW_S = 60
_CONCURRENCY = 8


class RequestPoller:
    """`figures` has the last minute's figures by namespace. It queries nothing while no service is suspect."""

    def __init__(self, services: Services) -> None:
        self.figures: dict[str, RequestFigures] = {}
        self._core = services.core
        self._router = services.router
        self._suspects: dict[str, set[str]] = {}
        self._has_suspects = asyncio.Event()

    def include(self, services: Iterable[ServiceKey]) -> None:
        """Add services to the next round."""
        for namespace, service in services:
            self._suspects.setdefault(namespace, set()).add(service)
            self._has_suspects.set()

    async def run(self) -> None:
        """Poll until canceled."""
        while True:
            self.figures = {}
            self._has_suspects.clear()
            await self._has_suspects.wait()
            while self._suspects:
                waiting = iter(self._suspects.items())
                self._suspects = {}
                self.figures = await self._poll(waiting)
                await asyncio.sleep(INTERVAL_S)

    async def _poll(self, waiting: Iterator[tuple[str, set[str]]]) -> dict[str, RequestFigures]:
        figures = {}

        async def work() -> None:
            for namespace, services in waiting:
                since_s = self._core.clock.now_ns() // SECOND - WINDOW_S
                try:
                    figures[namespace] = await request_figures(
                        self._core, self._router, namespace, services=services, since_s=since_s
                    )
                except Exception:
                    # One node's malformed reply must not stop the other alerts.
                    log.exception("failed to collect request figures", namespace=namespace)

        async with asyncio.TaskGroup() as tasks:
            for number in range(_CONCURRENCY):
                tasks.create_task(work(), name=f"request-poll-{number}")
        return figures
