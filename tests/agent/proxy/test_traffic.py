"""Service traffic reports from nodes."""

import asyncio
import contextlib
from typing import Any

from nomadpy.agent.proxy.controller.traffic import TrafficReports, rates, traffic
from nomadpy.agent.proxy.stats import ServiceFigures
from nomadpy.agent.services.certificates import NodeProof
from nomadpy.models.calls import ServiceTraffic, TrafficReport


def service_stats(name: str = "web", **kwargs: int) -> ServiceFigures:
    return ServiceFigures(namespace="default", name=name, **kwargs)


def test_rates_use_deltas_and_are_never_negative() -> None:
    web, api, new = ("default", "web"), ("default", "api"), ("default", "new")
    per_second = rates({web: 10, api: 100}, {web: 30, api: 5, new: 7}, 4.0)
    assert per_second == {web: 5.0, api: 0.0, new: 0.0}


def test_only_busy_services_are_reported_and_waiting_ones_first() -> None:
    rows = traffic(
        [
            service_stats("idle"),
            service_stats("busy", open=2),
            service_stats("empty", open=0, waiting=3),
        ],
        {},
    )
    assert [(row.service, row.connections, row.waiting) for row in rows] == [
        ("empty", 3, 3),
        ("busy", 2, 0),
    ]


class Servers:
    def __init__(self) -> None:
        self.received: list[list[ServiceTraffic]] = []

    async def call(self, method: Any, request: TrafficReport, *, timeout_s: float) -> None:
        self.received.append(request.services)


async def test_traffic_is_reported_immediately_and_cleared_by_an_empty_report() -> None:
    servers = Servers()
    reports = TrafficReports(servers, lambda: NodeProof(node_id="n", secret_id="s"))  # type: ignore[arg-type]
    async with asyncio.TaskGroup() as group:
        running = group.create_task(reports.run())
        await asyncio.sleep(0)
        reports.put([service_stats(requests=0)], 0.0)
        await asyncio.sleep(0.1)
        assert servers.received == []
        reports.put([service_stats(requests=0, waiting=1)], 0.5)
        await asyncio.sleep(0.1)
        assert [row.waiting for row in servers.received[-1]] == [1]
        reports.put([service_stats(requests=50)], 5.0)
        await asyncio.sleep(0.1)
        assert [row.requests_per_s for row in servers.received[-1]] == [10.0]
        reports.put([service_stats(requests=50)], 10.0)
        reports.put([service_stats(requests=50)], 15.0)
        await asyncio.sleep(0.1)
        assert servers.received[2:] == [[]]
        running.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await running
