"""Simulate a power failure by killing the process and discarding everything that it has not synced."""

from jepsen_style.cluster import OwnCluster
from jepsen_style.nemesis.base import Nemesis, Note, killable, targets
from jepsen_style.nemesis.disk import SYNCS, disks
from jepsen_style.nemesis.process import Kill
from nomadpy.faults.checkers.monotonic import RESTARTS
from nomadpy.runtime.entropy import Entropy

TORN = (0.0, 0.3, 0.7)
"""The probabilities that an unsynced sector reaches the disk anyway."""


def cut_power(cluster: OwnCluster, names: list[str], torn: float) -> str:
    """Kill the servers and discard their unsynced data. They stay stopped."""
    for name in names:
        cluster.kill(name)
    descriptions = []
    for name in names:
        lost = disks(cluster).mounts[name].cut(torn)
        descriptions.append(
            f"{name} lost {lost['sectors']} sectors and {lost['names']} directory entries"
        )
    return ", ".join(descriptions)


class PowerCut(Kill):
    """Cuts power to the target servers until the fault ends."""

    def begin(self, source: Entropy) -> str:
        self._affected = killable(self.cluster, targets(self.cluster, self._target, source))
        torn = source.choice(TORN)
        return f"{cut_power(self.cluster, self._affected, torn)}; torn {torn:g}"


class LyingDisks(Nemesis):
    """Makes every disk ignore fsync, then cuts power to all servers.

    No program can survive this. It tests the checkers, which must detect the lost data.
    """

    def __init__(self, cluster: OwnCluster, note: Note) -> None:
        super().__init__(cluster, note)
        self._lying = False

    def begin(self, source: Entropy) -> str:  # noqa: ARG002
        self._lying = True
        for mount in disks(self.cluster).mounts.values():
            mount.ask("fault", operations=SYNCS, lie=True)
        return "all disks ignore fsync until the power fails"

    def end(self) -> None:
        if not self._lying:
            return
        self._lying = False
        names = list(self.cluster.names)
        self.note(cut_power(self.cluster, names, 0.0), "")
        for name in names:
            self.cluster.start_node(name)
            self.note(RESTARTS, name)
