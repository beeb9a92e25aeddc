"""Starve nodes of CPU, memory or threads."""

import contextlib
import subprocess
from abc import abstractmethod
from pathlib import Path

from jepsen_style.cluster import OwnCluster
from jepsen_style.fixtures.cgroups import Groups
from jepsen_style.nemesis.base import Nemesis, Note, Target, targets
from nomadpy.demo.client import until
from nomadpy.faults.cgroup_limits import Group
from nomadpy.faults.checkers.monotonic import RESTARTS
from nomadpy.runtime.entropy import Entropy

CPU_SHARE = 0.1
WANTED_MB = 64
SETTLE_S = 5.0


class _Starvation(Nemesis):
    """Applies a cgroup limit to the targets until the fault ends."""

    def __init__(self, cluster: OwnCluster, note: Note, target: Target) -> None:
        super().__init__(cluster, note)
        self._target = target
        self._affected: list[str] = []

    def begin(self, source: Entropy) -> str:
        for name in targets(self.cluster, self._target, source):
            if self.cluster.alive(name):
                self._affected.append(name)
                self._strike(self._group(name))
        return ", ".join(self._affected) or "no target was running"

    def end(self) -> None:
        for name in self._affected:
            self._lift(self._group(name))
        for name in self._affected:
            self._await_response(name)
            died = self.cluster.hosts[name].process
            if self.cluster.start_node(name):
                code = None if died is None else died.returncode
                self.note(f"exited with {code}", name)
                self.note(RESTARTS, name)
        self._affected = []

    def _await_response(self, name: str) -> None:
        """Wait until a node responds or exits. After a failed disk write, it exits only once the limit is lifted."""

        def settled() -> bool:
            return not self.cluster.alive(name) or self.cluster.leader_seen_by(name) != "?"

        with contextlib.suppress(TimeoutError):
            until(settled, seconds=SETTLE_S, what=f"{name} to respond")

    def _group(self, name: str) -> Group:
        groups = self.cluster.fixtures[Groups.need]
        assert isinstance(groups, Groups)
        return groups.of(name)

    @abstractmethod
    def _strike(self, group: Group) -> None:
        """Apply the limit to one cgroup."""

    @abstractmethod
    def _lift(self, group: Group) -> None:
        """Remove only this limit."""


class LittleCpu(_Starvation):
    """Limits the node to 10% of one CPU."""

    def _strike(self, group: Group) -> None:
        group.limit_cpu(CPU_SHARE)

    def _lift(self, group: Group) -> None:
        group.limit_cpu(None)


class _Memory(_Starvation):
    """Caps the cgroup at its current usage, and starts a process in it that allocates more."""

    def __init__(self, cluster: OwnCluster, note: Note, target: Target) -> None:
        super().__init__(cluster, note, target)
        self._greedy: list[subprocess.Popen[bytes]] = []

    def _allocate_memory(self, group: Group) -> None:
        """Allocate from a second process, because the node may reuse freed memory for a long time."""
        for pid in group.members():
            # Make the OOM killer choose the node.
            Path(f"/proc/{pid}/oom_score_adj").write_text("1000", encoding="ascii")
        dd_command = ["dd", "if=/dev/zero", "of=/dev/null", f"bs={WANTED_MB}M", "count=1"]
        self._greedy.append(
            subprocess.Popen(
                [*group.inside(), *dd_command],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
            )
        )

    def _lift(self, group: Group) -> None:
        group.free_memory()

    def end(self) -> None:
        for process in self._greedy:
            process.kill()
        super().end()
        for process in self._greedy:
            process.wait()
        self._greedy = []


class OutOfMemory(_Memory):
    """Lets the OOM killer kill the node, and restarts it when the fault ends."""

    def _strike(self, group: Group) -> None:
        group.choke_memory()
        self._allocate_memory(group)


class NoMemoryYet(_Memory):
    """Exhausts memory without an OOM kill, so allocating threads block and system calls fail until the fault ends."""

    def _strike(self, group: Group) -> None:
        group.hold_memory()
        self._allocate_memory(group)


class NoThreads(_Starvation):
    """Prevents the node from creating processes or threads."""

    def _strike(self, group: Group) -> None:
        group.limit_tasks(more=0)

    def _lift(self, group: Group) -> None:
        group.limit_tasks(more=None)
