"""Kill, pause or restart servers."""

import threading

from jepsen_style.cluster import OwnCluster
from jepsen_style.nemesis.base import Nemesis, Note, Target, killable, targets
from nomadpy.faults.checkers.monotonic import RESTARTS
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import Entropy

ANSWER_S = 15.0
HURRY_S = 5.0


class _OnTarget(Nemesis):
    """A fault on a set of target servers."""

    def __init__(self, cluster: OwnCluster, note: Note, target: Target) -> None:
        super().__init__(cluster, note)
        self._target = target
        self._affected: list[str] = []


class Kill(_OnTarget):
    """Sends SIGKILL, and restarts the servers when the fault ends."""

    def begin(self, source: Entropy) -> str:
        self._affected = killable(self.cluster, targets(self.cluster, self._target, source))
        for name in self._affected:
            self.cluster.kill(name)
        return ", ".join(self._affected)

    def end(self) -> None:
        for name in self._affected:
            if self.cluster.start_node(name):
                self.note(RESTARTS, name)
        self._affected = []


class Pause(_OnTarget):
    """Sends SIGSTOP, then SIGCONT when the fault ends."""

    def begin(self, source: Entropy) -> str:
        self._affected = targets(self.cluster, self._target, source)
        for name in self._affected:
            self.cluster.pause(name)
        return ", ".join(self._affected)

    def end(self) -> None:
        for name in self._affected:
            self.cluster.resume(name)
        self._affected = []


class RestartAll(Nemesis):
    """Kills all servers and restarts them immediately."""

    def begin(self, source: Entropy) -> str:  # noqa: ARG002
        for name in killable(self.cluster, self.cluster.names):
            self.cluster.kill(name)
        self.end()
        return "all servers"

    def end(self) -> None:
        for name in self.cluster.names:
            if self.cluster.start_node(name):
                self.note(RESTARTS, name)


class RollingRestart(Nemesis):
    """Gracefully restarts one server at a time, waiting for each to respond."""

    def __init__(self, cluster: OwnCluster, note: Note) -> None:
        super().__init__(cluster, note)
        self._over = threading.Event()
        self._never = threading.Event()
        self._thread: threading.Thread | None = None

    def begin(self, source: Entropy) -> str:
        order = killable(self.cluster, self.cluster.names)
        source.shuffle(order)
        self._thread = threading.Thread(target=self._roll, args=(order,), name="rolling-restart")
        self._thread.start()
        return " then ".join(order)

    def _roll(self, order: list[str]) -> None:
        for name in order:
            self.cluster.stop_node(name)
            if self.cluster.start_node(name):
                self.note(RESTARTS, name)
            self._await_response(name)

    def _await_response(self, name: str) -> None:
        """Wait for the server, but move on if another fault keeps it unresponsive or this fault ends."""
        clock = SystemClock()
        started_at = clock.monotonic()
        while self.cluster.leader_seen_by(name) in ("", "?"):
            limit = HURRY_S if self._over.is_set() else ANSWER_S
            if clock.monotonic() - started_at > limit:
                return
            self._never.wait(0.1)

    def end(self) -> None:
        self._over.set()
        if self._thread is not None:
            self._thread.join()
            self._thread = None
