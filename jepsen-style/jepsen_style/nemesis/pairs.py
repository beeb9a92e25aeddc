"""Run one procedure during another. Each must finish, or be rejected for a known reason and succeed when repeated."""

from __future__ import annotations

import contextlib
import itertools
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait

from jepsen_style.cluster import OwnCluster
from jepsen_style.nemesis.base import Note, RecoverableError
from jepsen_style.nemesis.procedures import PROCEDURES, Procedure
from nomadpy.runtime.entropy import Entropy, SeededEntropy

PAIRS = {
    f"pair-{second}-during-{first}": (first, second)
    for first, second in itertools.product(PROCEDURES, repeat=2)
    if first != second or first not in ("failover", "reboot", "upgrade")
}
FIRST_PAIRS = (
    "pair-deploy-during-drain",
    "pair-move-during-backup",
    "pair-rollback-during-failover",
    "pair-upgrade-during-rotation",
)
_REJECTIONS = (
    (("backup", "move", "drain"), r"of the volume is in progress"),
    (("failover", "upgrade"), r"connection refused|may be restarting|An election is in progress"),
    (("reboot",), r"the volume's node is down|no usable volume"),
    (("deploy", "rollback"), r"Another command"),
    (("rollback",), r"has no earlier good release"),
)
"""The errors that state their cause, with the other procedures that justify them."""


def is_clear_rejection(error: str, other: str) -> bool:
    """Return whether an error is an expected consequence of the procedure `other`."""
    # Ignore the outages that the command survived.
    text = "\n".join(line for line in error.splitlines() if "Retrying for" not in line)
    return any(other in causes and re.search(pattern, text) for causes, pattern in _REJECTIONS)


class Pair(Procedure):
    """Starts the second procedure after a random delay. Failures are reported when the pair ends."""

    def __init__(self, cluster: OwnCluster, note: Note, names: tuple[str, str]) -> None:
        super().__init__(cluster, note)
        self._names = names
        self._procedures = [PROCEDURES[name](cluster, note) for name in names]
        self._failures: list[str] = []
        self._outcomes: list[str] = []

    def begin(self, source: Entropy) -> str:
        stack = self.stack
        with self._recording("the pair"):
            self._perform(source)
        with self._recording("the cleanup"):
            self._reset_nodes()
            if self._failures:
                stack.up(self.cluster.names[0], next(stack.tags))
        return "; ".join(self._outcomes)

    def end(self) -> None:
        if self._failures:
            raise RecoverableError("; ".join(self._failures))

    def _perform(self, source: Entropy) -> str:
        first, second = self._procedures
        first.prepare()
        second.prepare()
        finished = self._overlap(source)
        self.stack.await_settled()
        for procedure in finished:
            if not first.changes or first.changes != second.changes:
                procedure.verify()
        for name, procedure in zip(self._names, self._procedures, strict=True):
            if procedure not in finished:
                with self._recording(f"the repeated {name}"):
                    procedure.prepare()
                    procedure.run(source)
                    self.stack.await_settled()
                    # An interrupted rollback may already have submitted its jobs.
                    if name != "rollback":
                        procedure.verify()
        if len(set((tags := self.stack.submitted_tags()).values())) > 1:
            raise RuntimeError(f"the stack runs a mix of releases: {tags}")
        return ""

    def _overlap(self, source: Entropy) -> list[Procedure]:
        """Run both procedures, and return those that succeeded."""
        first, second = self._procedures
        delay_s = source.uniform(0, first.lead_s)
        with ThreadPoolExecutor(2) as pool:
            runs = [pool.submit(first.run, SeededEntropy(source.uuid()))]
            self.wait(lambda: runs[0].done() or first.has_started(), f"{self._names[0]} to start")
            is_late = wait(runs, timeout=delay_s).done
            self._outcomes.append("no overlap" if is_late else f"{delay_s:.1f} s apart")
            runs.append(pool.submit(second.run, SeededEntropy(source.uuid())))
        finished = []
        for index, name in enumerate(self._names):
            try:
                self._outcomes.append(f"{name} finished ({runs[index].result()})")
                finished.append(self._procedures[index])
            except (RuntimeError, TimeoutError) as error:
                if is_clear_rejection(str(error), self._names[1 - index]):
                    self._outcomes.append(f"{name} was rejected ({error})")
                else:
                    self._outcomes.append(f"{name} failed")
                    self._failures.append(f"{name}: {error}")
        return finished

    def _reset_nodes(self) -> None:
        for name in self.cluster.all_names:
            self.start(name)
        for node in self.cluster.request("GET", "/v1/nodes"):
            if node["SchedulingEligibility"] != "eligible":
                body = {"DrainSpec": None, "MarkEligible": True}
                self.cluster.request("PUT", f"/v1/node/{node['ID']}/drain", body)

    @contextlib.contextmanager
    def _recording(self, step: str) -> Iterator[None]:
        try:
            yield
        except (RuntimeError, TimeoutError) as error:
            self._failures.append(f"{step}: {error}")
