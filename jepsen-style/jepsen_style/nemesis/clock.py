"""Make wall clocks jump, oscillate or drift. Monotonic clocks are unaffected."""

import math
import threading
from abc import abstractmethod

from jepsen_style.cluster import OwnCluster
from jepsen_style.fixtures.clocks import Clocks
from jepsen_style.nemesis.base import Nemesis, Note, Target, targets
from nomadpy.faults.clock.skew import FaultyClock
from nomadpy.runtime.entropy import Entropy

BUMP_S = (4.0, 7200.0)
STROBE_S = (0.5, 60.0)
STROBE_EVERY_S = 0.01
DRIFT = (0.5, 2.0)


class _ClockFault(Nemesis):
    """Applies an independent clock fault to each target."""

    def __init__(self, cluster: OwnCluster, note: Note, target: Target) -> None:
        super().__init__(cluster, note)
        self._target = target
        self._affected: list[FaultyClock] = []

    def begin(self, source: Entropy) -> str:
        clocks = self.cluster.fixtures[Clocks.need]
        assert isinstance(clocks, Clocks)
        words = []
        for name in targets(self.cluster, self._target, source):
            clock = clocks.of(name)
            self._affected.append(clock)
            words.append(f"{name} {self._strike(clock, source)}")
        return ", ".join(words)

    def end(self) -> None:
        for clock in self._affected:
            clock.heal()
        self._affected = []

    @abstractmethod
    def _strike(self, clock: FaultyClock, source: Entropy) -> str:
        """Apply the fault to one clock and return a description."""


class Bump(_ClockFault):
    """Moves the clock forward or backward by seconds to hours, and resets it when the fault ends."""

    def _strike(self, clock: FaultyClock, source: Entropy) -> str:
        by_s = _jump(source, *BUMP_S)
        clock.bump(by_s)
        return f"{by_s:+.0f} s"


class Strobe(_ClockFault):
    """Switches the clock repeatedly between a wrong time and the correct one."""

    def __init__(self, cluster: OwnCluster, note: Note, target: Target) -> None:
        super().__init__(cluster, note, target)
        self._jumps: list[tuple[FaultyClock, float]] = []
        self._over = threading.Event()
        self._thread: threading.Thread | None = None

    def begin(self, source: Entropy) -> str:
        words = super().begin(source)
        self._over.clear()
        self._thread = threading.Thread(target=self._flicker, name="strobe")
        self._thread.start()
        return f"{words}, toggled every {STROBE_EVERY_S * 1000:.0f} ms"

    def _strike(self, clock: FaultyClock, source: Entropy) -> str:
        by_s = _jump(source, *STROBE_S)
        self._jumps.append((clock, by_s))
        return f"{by_s:+.1f} s"

    def _flicker(self) -> None:
        while not self._over.wait(STROBE_EVERY_S):
            for clock, by_s in self._jumps:
                clock.bump(by_s)
            self._jumps = [(clock, -by_s) for clock, by_s in self._jumps]

    def end(self) -> None:
        self._over.set()
        if self._thread is not None:
            self._thread.join()
            self._thread = None
        self._jumps = []
        super().end()


class Drift(_ClockFault):
    """The clock runs at half to double speed."""

    def _strike(self, clock: FaultyClock, source: Entropy) -> str:
        rate = math.exp(source.uniform(math.log(DRIFT[0]), math.log(DRIFT[1])))
        clock.run_at(rate)
        return f"at {rate:.2f}x speed"


def _jump(source: Entropy, low_s: float, high_s: float) -> float:
    """Return a jump of random magnitude and direction."""
    return source.choice((1, -1)) * math.exp(source.uniform(math.log(low_s), math.log(high_s)))
