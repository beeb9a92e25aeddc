"""Kill, stop, pause, partition, drain or power off client nodes."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from abc import abstractmethod

from jepsen_style.cluster import OwnCluster
from jepsen_style.nemesis.base import Nemesis, Note, NothingToStrikeError, killable
from nomadpy.demo.client import until
from nomadpy.faults.checkers.monotonic import RESTARTS
from nomadpy.faults.workloads.client import NotDoneError, OutcomeUnknownError
from nomadpy.runtime.entropy import Entropy


def _preferred(cluster: OwnCluster, names: list[str]) -> list[str]:
    return [name for name in names if name in cluster.preferred_targets] or names


class _OneAgent(Nemesis):
    """A fault on one random client node."""

    def __init__(self, cluster: OwnCluster, note: Note) -> None:
        super().__init__(cluster, note)
        self._affected = ""

    def begin(self, source: Entropy) -> str:
        self._affected = source.choice(_preferred(self.cluster, self._candidates()))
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


class PowerOffAgent(_OneAgent):
    """Kills every process in the node's network namespace: the agent, its helpers and its host-network tasks."""

    def _strike(self, name: str) -> None:
        self.cluster.kill(name)
        until(lambda: not self._kill_processes(name), seconds=30, what=f"{name} to power off")

    def _kill_processes(self, name: str) -> list[int]:
        command = [*self.cluster.network.inside(name), "readlink", "/proc/self/ns/net"]
        namespace = subprocess.check_output(command, text=True).strip()
        if namespace == os.readlink("/proc/self/ns/net"):
            raise NothingToStrikeError(f"{name} has no network namespace of its own")
        pids = []
        for pid in filter(str.isdecimal, os.listdir("/proc")):
            with contextlib.suppress(OSError):
                if os.readlink(f"/proc/{pid}/ns/net") == namespace:
                    pids.append(int(pid))
        # Freeze them first, so that none reacts to another's death.
        for number in (signal.SIGSTOP, signal.SIGKILL):
            for victim in pids:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(victim, number)
        return pids


class DrainAgent(_OneAgent):
    """Drains the node, and makes it eligible again when the fault ends."""

    def _strike(self, name: str) -> None:
        self._set_drain(name, {"DrainSpec": {"Deadline": 60 * 10**9}})

    def _restore(self, name: str) -> None:
        self._set_drain(name, {"DrainSpec": None, "MarkEligible": True})

    def _set_drain(self, name: str, body: dict[str, object]) -> None:
        path = f"/v1/node/{self.cluster.node_id(name)}/drain"

        def is_accepted() -> bool:
            with (
                contextlib.closing(self.cluster.client(self.cluster.await_leader())) as client,
                contextlib.suppress(NotDoneError, OutcomeUnknownError),
            ):
                return client.send("PUT", path, body).status == 200
            return False

        until(is_accepted, seconds=60, what=f"the drain of {name} to change")


class PartitionAgents(Nemesis):
    """Drops all packets between the servers and one or all client nodes."""

    def begin(self, source: Entropy) -> str:
        agents = list(self.cluster.agent_names)
        if source.uniform(0, 1) < 0.5:
            agents = [source.choice(_preferred(self.cluster, agents))]
        pairs = [(a, s) for a in agents for s in self.cluster.names]
        self.cluster.network.cut([*pairs, *((s, a) for a, s in pairs)])
        return ", ".join(agents)

    def end(self) -> None:
        self.cluster.network.mend()
