"""Per-process clock jumps and drift that leave the system clock unchanged."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from nomadpy.faults.clock.skew import FaultyClock, build, compiler, environment
from nomadpy.runtime.clock import SystemClock

SHOW = """
import datetime, email.utils, sys, time
for line in sys.stdin:
    moments = [time.time_ns() / 1e9, time.clock_gettime(time.CLOCK_REALTIME),
        datetime.datetime.now(datetime.timezone.utc).timestamp(),
        email.utils.mktime_tz(email.utils.parsedate_tz(time.strftime("%a, %d %b %Y %H:%M:%S +0000", time.gmtime())))]
    print(*moments, time.monotonic(), flush=True)
"""

pytestmark = [
    pytest.mark.real_time,
    pytest.mark.failif(not compiler(), reason="needs a C compiler"),
]


class ClockProcess:
    """A process that reports the time on its faulty clock."""

    def __init__(self, directory: Path) -> None:
        self.clock = FaultyClock(directory / "node.clock")
        self.process = subprocess.Popen(
            [sys.executable, "-c", SHOW],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            env={**os.environ, **environment(build(directory), self.clock.file)},
        )

    def skews(self) -> list[float]:
        """Return each time API's offset from the system clock, followed by the monotonic clock's offset."""
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        clock = SystemClock()
        real, monotonic = clock.now_ns() / 1e9, clock.monotonic()
        self.process.stdin.write("\n")
        self.process.stdin.flush()
        *walls, steady = (float(word) for word in self.process.stdout.readline().split())
        return [*(wall - real for wall in walls), steady - monotonic]

    def close(self) -> None:
        self.process.communicate()
        self.clock.close()


@pytest.fixture
def clock_process(tmp_path: Path) -> Iterator[ClockProcess]:
    process = ClockProcess(tmp_path)
    yield process
    process.close()


NEAR_ZERO = pytest.approx(0.0, abs=5.0)


def test_jump_affects_every_wall_clock_api_but_not_the_monotonic_clock(
    clock_process: ClockProcess,
) -> None:
    assert clock_process.skews() == [NEAR_ZERO] * 5
    for by_s in (3600.0, -7200.0):
        before = clock_process.skews()
        clock_process.clock.bump(by_s)
        after = clock_process.skews()
        assert [a - b for a, b in zip(after, before, strict=True)][:4] == [
            pytest.approx(by_s, abs=5.0)
        ] * 4
        assert after[4] == NEAR_ZERO
    clock_process.clock.heal()
    assert clock_process.skews() == [NEAR_ZERO] * 5


def test_drift_accumulates(clock_process: ClockProcess) -> None:
    clock_process.clock.run_at(1000.0)
    while clock_process.skews()[0] < 100.0:
        pass
    assert clock_process.clock.shown_ns() / 1e9 - SystemClock().now_ns() / 1e9 > 100.0
    clock_process.clock.run_at(0.001)
    fast = clock_process.skews()[0]
    while clock_process.skews()[0] > fast - 0.5:
        pass
    with pytest.raises(ValueError, match="invalid clock rate 0"):
        clock_process.clock.run_at(0)


def test_later_process_shares_the_same_clock(clock_process: ClockProcess, tmp_path: Path) -> None:
    clock_process.clock.bump(600)
    result = subprocess.run(
        [sys.executable, "-c", "import time; print(time.time())"],
        capture_output=True,
        text=True,
        env={**os.environ, **environment(tmp_path / "skew.so", clock_process.clock.file)},
    )
    assert float(result.stdout) - SystemClock().now_ns() / 1e9 == pytest.approx(600, abs=10)


class FrozenClock:
    """A frozen system clock."""

    def __init__(self) -> None:
        self.ns = 1_000_000_000_000

    def now_ns(self) -> int:
        return self.ns

    def monotonic(self) -> float:
        return self.ns / 1e9


def test_bumps_and_rates_add_up_and_healing_is_exact(tmp_path: Path) -> None:
    real = FrozenClock()
    clock = FaultyClock(tmp_path / "clock", real)
    clock.bump(10)
    clock.bump(-4)
    assert clock.shown_ns() - real.ns == 6_000_000_000
    clock.run_at(2.0)
    real.ns += 3_000_000_000
    assert clock.shown_ns() - real.ns == 9_000_000_000
    clock.bump(1)
    real.ns += 1_000_000_000
    assert clock.shown_ns() - real.ns == 11_000_000_000
    clock.heal()
    real.ns += 5
    assert clock.shown_ns() == real.ns
    clock.close()
