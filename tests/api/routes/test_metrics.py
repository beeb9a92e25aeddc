"""The metrics registry: intervals, aggregates and both output formats."""

import json
import re
import statistics

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.runtime.metrics import DROPPED, INTERVAL_S, MAX_SERIES, Registry


class ManualClock:
    """A clock the test moves."""

    def __init__(self) -> None:
        self.ns = 1_795_393_010_000_000_000

    def now_ns(self) -> int:
        return self.ns

    def monotonic(self) -> float:
        return self.ns / 1e9

    def forward(self, seconds: float) -> None:
        self.ns += int(seconds * 1e9)


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture
def registry(clock: ManualClock) -> Registry:
    return Registry(clock, {"host": "vm"})


def metrics_by_name(registry: Registry, kind: str) -> dict[str, dict[str, object]]:
    return {row["Name"]: row for row in json.loads(registry.json_body())[kind]}


def test_a_counter_aggregates_its_interval(registry: Registry) -> None:
    for value in (1, 2, 3, 6):
        registry.count("jobs", value)
    row = metrics_by_name(registry, "Counters")["jobs"]
    assert (row["Count"], row["Sum"], row["Min"], row["Max"], row["Mean"]) == (4, 12, 1, 6, 3)
    assert row["Rate"] == 12 / INTERVAL_S
    assert row["Stddev"] == pytest.approx(2.160, abs=0.001)
    assert row["Labels"] == {"host": "vm"}


def test_the_last_complete_interval_is_shown_and_an_idle_one_is_empty(
    registry: Registry, clock: ManualClock
) -> None:
    registry.count("a")
    clock.forward(INTERVAL_S)
    registry.count("b")
    assert set(metrics_by_name(registry, "Counters")) == {"a"}
    clock.forward(INTERVAL_S)
    assert set(metrics_by_name(registry, "Counters")) == {"b"}
    clock.forward(10 * INTERVAL_S)
    assert metrics_by_name(registry, "Counters") == {}


def test_a_clock_that_jumps_back_does_not_stop_the_intervals(
    registry: Registry, clock: ManualClock
) -> None:
    registry.count("a")
    clock.forward(-3600)
    registry.count("b")
    clock.forward(INTERVAL_S)
    registry.count("c")
    assert set(metrics_by_name(registry, "Counters")) == {"b"}


def test_the_timestamp_uses_the_go_format(registry: Registry) -> None:
    stamp = json.loads(registry.json_body())["Timestamp"]
    assert re.fullmatch(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d \+0000 UTC", stamp)


def test_gauges_stay_and_collectors_set_them(registry: Registry) -> None:
    registry.gauge("depth", 3, queue="ready")
    registry.collect_with(lambda r: r.gauge("fresh", 1))
    assert set(metrics_by_name(registry, "Gauges")) == {"depth", "fresh"}
    assert set(metrics_by_name(registry, "Gauges")) == {"depth", "fresh"}


def test_a_block_is_timed_even_if_it_raises(registry: Registry, clock: ManualClock) -> None:
    with pytest.raises(ZeroDivisionError), registry.timed("work"):
        clock.forward(0.25)
        _ = 1 / 0
    assert metrics_by_name(registry, "Samples")["work"]["Max"] == pytest.approx(250)


def test_prometheus_totals_outlive_the_interval(registry: Registry, clock: ManualClock) -> None:
    registry.count("nomad.jobs", 2)
    clock.forward(100)
    registry.count("nomad.jobs", 3)
    registry.observe("nomad.plan", 5)
    text = registry.prometheus_text()
    assert 'nomad_jobs{host="vm"} 5.0' in text
    assert "# TYPE nomad_jobs counter" in text
    assert 'nomad_plan{host="vm",quantile="0.5"} 5.0' in text
    assert 'nomad_plan_count{host="vm"} 1.0' in text


@given(
    st.dictionaries(st.from_regex(r"[a-z]{1,5}", fullmatch=True), st.text(max_size=20), max_size=3),
    st.text(min_size=1, max_size=20),
)
def test_any_name_and_label_is_one_valid_prometheus_line(labels: dict[str, str], name: str) -> None:
    registry = Registry(ManualClock())
    registry.gauge(name, 1.5, **{f"l{k}": v for k, v in labels.items()})
    lines = registry.prometheus_text().rstrip("\n").split("\n")
    assert len(lines) == 3
    assert re.fullmatch(
        r'[a-zA-Z_:][a-zA-Z0-9_:]*(\{([a-zA-Z_]\w*="([^"\\\n]|\\["\\n])*",?)*\})? 1\.5', lines[2]
    )
    json.loads(registry.json_body())


@given(st.lists(st.floats(0, 1e6), min_size=1, max_size=50))
def test_the_mean_lies_between_the_extremes(values: list[float]) -> None:
    registry = Registry(ManualClock())
    for value in values:
        registry.observe("x", value)
    row = json.loads(registry.json_body())["Samples"][0]
    assert row["Min"] <= row["Mean"] * (1 + 1e-9) + 1e-9
    assert row["Mean"] <= row["Max"] * (1 + 1e-9) + 1e-9
    assert row["Stddev"] >= 0


def test_label_cardinality_is_bounded(registry: Registry) -> None:
    for number in range(MAX_SERIES + 50):
        registry.count("jobs", job=str(number))
        registry.observe("plans", 1.0, job=str(number))
        registry.gauge("depth", 1.0, job=str(number))
    body = json.loads(registry.json_body())
    assert len(body["Counters"]) == len(body["Samples"]) == MAX_SERIES
    assert len(body["Gauges"]) == MAX_SERIES + 1
    assert metrics_by_name(registry, "Gauges")[DROPPED]["Value"] == 150
    registry.count("jobs", job="0")
    assert json.loads(registry.json_body())["Counters"][0]["Count"] == 2


def test_a_collectors_gauge_is_gone_when_it_is_not_set_again(registry: Registry) -> None:
    status = ["initializing"]
    registry.collect_with(lambda r: r.gauge("node", 1, status=status[0]))
    registry.gauge("pushed", 1)
    metrics_by_name(registry, "Gauges")
    status[0] = "ready"
    gauges = json.loads(registry.json_body())["Gauges"]
    assert [g["Labels"].get("status") for g in gauges] == ["ready", None]


def test_non_finite_values_are_skipped(registry: Registry) -> None:
    registry.gauge("contact", float("inf"))
    registry.gauge("share", float("nan"))
    assert metrics_by_name(registry, "Gauges") == {}


async def test_refresh_awaits_async_collectors(registry: Registry) -> None:
    measured: list[int] = []

    async def measure() -> None:
        measured.append(1)

    registry.refresh_with(measure)
    await registry.refresh()
    assert measured == [1]


def test_a_meter_is_equivalent_to_count_and_observe() -> None:
    """Through several intervals, idle ones included."""
    clocks = ManualClock(), ManualClock()
    plain, metered = (Registry(clock) for clock in clocks)
    meter = metered.meter(("rpc", "rpc.read"), "took")
    for gap_s in (0, 1, 4, 5, 9, 30, 0, 2, 10, 0):
        for clock in clocks:
            clock.forward(gap_s)
        started_s = plain.monotonic()
        plain.count("rpc")
        plain.count("rpc.read")
        began_s = meter.begin()
        for clock in clocks:
            clock.forward(0.25)
        plain.observe_since("took", started_s)
        meter.end(began_s)
        assert metered.json_body() == plain.json_body()
        assert metered.prometheus_text() == plain.prometheus_text()


def test_bulk_aggregation_loses_no_call_and_keeps_intervals_apart(registry, clock):
    meter, durations = registry.meter(("calls",), "took"), [n % 7 for n in range(1000)]
    for took_ms in durations:
        meter.end(meter.begin() - took_ms / 1000)
        registry.count_for("by_caller", "a")
    clock.forward(INTERVAL_S)
    meter.end(meter.begin())
    registry.count_for("by_caller", "a")
    row = metrics_by_name(registry, "Samples")["took"]
    expected = (1000, sum(durations), 0, 6, statistics.stdev(durations))
    assert [row[key] for key in ("Count", "Sum", "Min", "Max", "Stddev")] == pytest.approx(
        expected, rel=1e-3
    )
    assert [row["Count"] for row in metrics_by_name(registry, "Counters").values()] == [1000] * 2
    assert registry.prometheus_text().count(" 1001.0\n") == 3


def test_meters_obey_the_series_limit() -> None:
    registry = Registry(ManualClock())
    for number in range(MAX_SERIES):
        registry.count("x", number=str(number))
        registry.observe("x", 1, number=str(number))
    meter = registry.meter(("more",), "took")
    for _ in range(2):
        meter.end(meter.begin())
    assert "more" not in registry.prometheus_text()
    assert DROPPED.encode() in registry.json_body()


def test_the_name_of_a_label_has_no_colon() -> None:
    registry = Registry()
    registry.gauge("nomad.task", 1, **{"aws:team": "a:b"})
    assert 'nomad_task{aws_team="a:b"} 1.0' in registry.prometheus_text().splitlines()
