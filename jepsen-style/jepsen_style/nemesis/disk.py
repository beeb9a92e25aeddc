"""Disk faults: I/O errors, a full disk, slow syncs and ignored syncs. Servers that exit are restarted afterward."""

from collections.abc import Callable

from jepsen_style.cluster import OwnCluster
from jepsen_style.fixtures.faulty_disks import Disks, Mount
from jepsen_style.nemesis.base import Nemesis, Note, Target, targets
from nomadpy.faults.checkers.monotonic import RESTARTS
from nomadpy.runtime.entropy import Entropy

SYNCS = ["fsync", "fsyncdir"]
CHANGES = ["write", "truncate", "create", "rename", "unlink", "mkdir"]

Fault = Callable[[Mount, Entropy], str]
"""Applies a fault to one disk and returns a description."""


def disks(cluster: OwnCluster) -> Disks:
    """Return the cluster's disk fixture, which must exist."""
    fixture = cluster.fixtures[Disks.need]
    assert isinstance(fixture, Disks)
    return fixture


def eio(mount: Mount, source: Entropy) -> str:
    """Intermittent or constant I/O errors."""
    operations = source.choice((["write"], SYNCS, ["write", "create", "rename", *SYNCS]))
    probability = source.choice((1.0, 0.1))
    mount.ask("fault", operations=operations, probability=probability, error="EIO")
    return f"EIO on {' '.join(operations)}, probability {probability:g}"


def enospc(mount: Mount, source: Entropy) -> str:
    """Only a few kilobytes of free space."""
    free = int(source.uniform(0, 32768))
    mount.ask("space", free=free)
    return f"{free} bytes left"


def readonly(mount: Mount, source: Entropy) -> str:  # noqa: ARG001
    """A read-only file system, as after a disk error."""
    mount.ask("fault", operations=CHANGES, error="EROFS")
    return "read-only"


def slow(mount: Mount, source: Entropy) -> str:
    """Slow fsync calls."""
    delay_s = round(source.uniform(0.05, 1.5), 2)
    mount.ask("fault", operations=SYNCS, delay_s=delay_s)
    return f"fsync takes {delay_s:g} s"


def lie(mount: Mount, source: Entropy) -> str:  # noqa: ARG001
    """fsync succeeds without syncing. This is harmless until the power fails."""
    mount.ask("fault", operations=SYNCS, lie=True)
    return "fsync is ignored"


FAULTS: dict[str, Fault] = {
    "eio": eio,
    "enospc": enospc,
    "readonly": readonly,
    "slow": slow,
    "lie": lie,
}


class DiskFault(Nemesis):
    """Applies a disk fault to the target servers."""

    def __init__(self, cluster: OwnCluster, note: Note, target: Target, fault: Fault) -> None:
        super().__init__(cluster, note)
        self._target = target
        self._fault = fault
        self._affected: list[str] = []

    def begin(self, source: Entropy) -> str:
        self._affected = targets(self.cluster, self._target, source)
        mounts = disks(self.cluster).mounts
        return "; ".join(f"{n}: {self._fault(mounts[n], source)}" for n in self._affected)

    def end(self) -> None:
        for name in self._affected:
            disks(self.cluster).mounts[name].ask("clear")
        for name in self._affected:
            if self.cluster.start_node(name):
                self.note(RESTARTS, name)
        self._affected = []
