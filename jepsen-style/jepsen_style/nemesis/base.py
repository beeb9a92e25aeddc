"""The nemesis base class and target selection."""

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Literal

from jepsen_style.cluster import OwnCluster
from nomadpy.runtime.entropy import Entropy

Target = Literal["leader", "one", "majority", "all"]
TARGETS: tuple[Target, ...] = ("leader", "one", "majority", "all")

Note = Callable[[str, str], None]
"""Records an event and its node."""


class NothingToStrikeError(Exception):
    """The fault was not injected because it had no target, such as a running container."""


class VerificationError(Exception):
    """An operation failed or did not have its documented effect. This makes the run invalid."""


class RecoverableError(VerificationError):
    """Raised by `end` after a failed operation that later faults do not depend on, so the run continues."""


class Nemesis(ABC):
    """One fault. `end` reverts it, and must also work after `begin` failed partway."""

    def __init__(self, cluster: OwnCluster, note: Note) -> None:
        self.cluster = cluster
        self.note = note

    @abstractmethod
    def begin(self, source: Entropy) -> str:
        """Inject the fault and return a description. Raises NothingToStrikeError."""

    @abstractmethod
    def end(self) -> None:
        """Revert the fault."""


def targets(cluster: OwnCluster, target: Target, source: Entropy) -> list[str]:
    """Return the target nodes. A random node stands in if there is no leader."""
    names = list(cluster.names)
    source.shuffle(names)
    if target == "leader":
        return [cluster.leader() or names[0]]
    count = {"one": 1, "majority": len(names) // 2 + 1, "all": len(names)}[target]
    return sorted(names[:count])


def killable(cluster: OwnCluster, names: list[str]) -> list[str]:
    """Return the nodes that the workload allows to be killed. Raises NothingToStrikeError if there are none."""
    candidates = [name for name in names if name not in cluster.spared]
    if not candidates:
        raise NothingToStrikeError(f"the workload protects {', '.join(names)}")
    return candidates
