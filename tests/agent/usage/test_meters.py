"""Counter resets, and the arithmetic of meters."""

from nomadpy.agent.proxy.stats import ServiceFigures
from nomadpy.agent.usage.meters import Meter, TrafficMeter

SECOND = 1_000_000_000


def average_mhz(meter):
    totals = meter.take()
    return totals.cpu / totals.task_ms


def test_a_cpu_counter_that_goes_backward_causes_no_spike_or_negative_value():
    meter = Meter(0.0, core_mhz=2000)
    meter.reset(1000 * SECOND)
    meter.advance(10.0, 1005 * SECOND)
    assert average_mhz(meter) == 1000
    meter.advance(20.0, 2 * SECOND)
    assert average_mhz(meter) == 0
    meter.advance(30.0, 12 * SECOND)
    assert average_mhz(meter) == 2000


def test_a_missed_reading_continues_the_last_rate_and_is_not_counted_twice():
    meter = Meter(0.0, core_mhz=2000)
    meter.reset(0)
    meter.advance(10.0, 5 * SECOND)
    meter.advance(20.0)
    meter.advance(30.0, 15 * SECOND)
    assert average_mhz(meter) == 1000


def test_traffic_counts_only_increases_across_agent_and_proxy_restarts():
    def requests(*reports):
        for report in reports:
            meter.update(
                ServiceFigures(namespace="a", name=k, requests=n) for k, n in report.items()
            )
        return {source.name: totals.requests for source, totals in meter.take()}

    meter = TrafficMeter()
    assert requests({"web": 5000}) == {}
    assert requests({"web": 5007}, {"web": 5010, "new": 2}) == {"web": 10, "new": 2}
    assert requests({"web": 5010, "new": 2}) == {}
    assert requests({"web": 3, "new": 0}) == {"web": 3}
    assert requests({}, {"web": 4}) == {"web": 4}
