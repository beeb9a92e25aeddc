"""The leader's store of node traffic reports."""

import pytest

from nomadpy.models.calls import ServiceTraffic, TrafficReport
from nomadpy.rpc.methods import scaling
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError, PermissionDeniedError
from nomadpy.server.workloads.deployments import traffic
from nomadpy.server.workloads.deployments.traffic import Traffic
from nomadpy.server.workloads.deployments.watcher import DeploymentWatcher
from tests.support.server.server_world import running

WEB = ("default", "web")


def make_traffic(
    service: str, requests: float = 0.0, connections: int = 0, waiting: int = 0
) -> ServiceTraffic:
    return ServiceTraffic(
        namespace="default",
        service=service,
        requests_per_s=requests,
        connections=connections,
        waiting=waiting,
    )


def test_the_newest_report_of_each_node_counts_until_it_is_too_old() -> None:
    tracker = Traffic()
    tracker.report("a", [make_traffic("web", 9.0, 9), make_traffic("db", 1.0, 1)], now_s=0.0)
    tracker.report("a", [make_traffic("web", 2.0, 3)], now_s=5.0)
    tracker.report("b", [make_traffic("web", 1.5, 1, 1)], now_s=10.0)
    assert tracker.total(WEB, now_s=12.0) == make_traffic("web", 3.5, 4, 1)
    assert tracker.total(("default", "db"), now_s=12.0) == make_traffic("db")
    assert tracker.total(WEB, now_s=5.1 + traffic.KEPT_S) == make_traffic("web", 1.5, 1, 1)
    tracker.report("b", [], now_s=21.0)
    assert tracker.total(WEB, now_s=21.0) == make_traffic("web")


@pytest.mark.parametrize(
    ("services", "message"),
    [
        (
            [make_traffic(f"s{n}") for n in range(traffic.MAX_SERVICES + 1)],
            "1001 services, but the limit is 1000",
        ),
        ([make_traffic("")], "service names in a traffic report"),
        ([make_traffic("x" * 257)], "service names in a traffic report"),
        ([make_traffic("web", float("nan"))], "non-negative numbers"),
        ([make_traffic("web", 1.0, -1)], "non-negative numbers"),
    ],
)
def test_invalid_and_oversized_reports_are_rejected(
    services: list[ServiceTraffic], message: str
) -> None:
    with pytest.raises(InvalidRequestError, match=message):
        Traffic().report("a", services, now_s=0.0)


def test_total_report_size_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(traffic, "MAX_ROWS", 3)
    tracker = Traffic()
    tracker.report("a", [make_traffic("x"), make_traffic("y")], now_s=0.0)
    with pytest.raises(InvalidRequestError, match="more than 3 services in total"):
        tracker.report("b", [make_traffic("x"), make_traffic("y")], now_s=0.0)
    tracker.report("a", [make_traffic("x"), make_traffic("y"), make_traffic("z")], now_s=0.0)


async def test_node_reports_its_own_traffic_through_any_server() -> None:
    async with running(3) as world:
        node = await world.node()
        await world.caught_up()
        report = TrafficReport(
            node_id=node.id, secret_id=node.node.secret_id, services=[make_traffic("web", 2.0, 1)]
        )
        await world.call(scaling.REPORT_TRAFFIC, report, at=world.followers[0])
        now_s = world.leader.server.core.clock.monotonic()
        total = world.leader.server.duties.of(DeploymentWatcher).traffic.total(WEB, now_s=now_s)
        assert total == make_traffic("web", 2.0, 1)
        other = TrafficReport(node_id=node.id, secret_id="other", services=report.services)
        with pytest.raises(PermissionDeniedError):
            await world.call(scaling.REPORT_TRAFFIC, other)
        with pytest.raises(NotFoundError):
            await world.call(scaling.REPORT_TRAFFIC, TrafficReport(node_id="none", secret_id="x"))
