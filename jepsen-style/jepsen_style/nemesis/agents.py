"""Kill, stop, pause or partition client nodes. Their tasks keep running."""

from __future__ import annotations

from abc import abstractmethod

from jepsen_style.cluster import OwnCluster
from jepsen_style.nemesis.base import Nemesis, Note, killable
from nomadpy.faults.checkers.monotonic import RESTARTS
from nomadpy.runtime.entropy import Entropy


class _OneAgent(Nemesis):
    """A fault on one random client node."""

    def __init__(self, cluster: OwnCluster, note: Note) -> None:
        super().__init__(cluster, note)
        self._affected = ""

    def begin(self, source: Entropy) -> str:
        self._affected = source.choice(self._candidates())
        self._strike(self._affected)
        return self._affected

    def _candidates(self) -> list[str]:
        return killable(self.cluster, self.cluster.agent_names)

    @abstractmethod
    def _strike(self, name: str) -> None: ...

    def end(self) -> None:
        if self._affected:
            self._restore(self._affected)
        self._affected = ""

    def _restore(self, name: str) -> None:
        if self.cluster.start_node(name):
            self.note(RESTARTS, name)


class KillAgent(_OneAgent):
    """Sends SIGKILL, and restarts the agent when the fault ends."""

    def _strike(self, name: str) -> None:
        self.cluster.kill(name)


class StopAgent(_OneAgent):
    """Sends SIGTERM, and restarts the agent when the fault ends."""

    def _strike(self, name: str) -> None:
        self.cluster.stop_node(name)


class PauseAgent(_OneAgent):
    """SIGSTOP, then SIGCONT."""

    def _candidates(self) -> list[str]:
        return self.cluster.agent_names

    def _strike(self, name: str) -> None:
        self.cluster.pause(name)

    def _restore(self, name: str) -> None:
        self.cluster.resume(name)


class PartitionAgents(Nemesis):
    """Drops all packets between the servers and one or all client nodes."""

    def begin(self, source: Entropy) -> str:
        agents = list(self.cluster.agent_names)
        if source.uniform(0, 1) < 0.5:
            agents = [source.choice(agents)]
        pairs = [(a, s) for a in agents for s in self.cluster.names]
        self.cluster.network.cut([*pairs, *((s, a) for a, s in pairs)])
        return ", ".join(agents)

    def end(self) -> None:
        self.cluster.network.mend()
