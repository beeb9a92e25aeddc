"""Kill, stop, pause, partition, drain or power off client nodes."""

import contextlib
import os
import signal
import subprocess
from abc import abstractmethod
from pathlib import Path

from jepsen_style.cluster import OwnCluster
from jepsen_style.fixtures.docker import PrivateDaemon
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
        self._inject(self._affected)
        return self._affected

    def _candidates(self) -> list[str]:
        return killable(self.cluster, self.cluster.agent_names)

    @abstractmethod
    def _inject(self, name: str) -> None: ...

    def end(self) -> None:
        if self._affected:
            self._restore(self._affected)
        self._affected = ""

    def _restore(self, name: str) -> None:
        if self.cluster.start_node(name):
            self.note(RESTARTS, name)


class KillAgent(_OneAgent):
    """Sends SIGKILL, and restarts the agent when the fault ends."""

    def _inject(self, name: str) -> None:
        self.cluster.kill(name)


class StopAgent(_OneAgent):
    """Sends SIGTERM, and restarts the agent when the fault ends."""

    def _inject(self, name: str) -> None:
        self.cluster.stop_node(name)


class PauseAgent(_OneAgent):
    """SIGSTOP, then SIGCONT."""

    def _candidates(self) -> list[str]:
        return self.cluster.agent_names

    def _inject(self, name: str) -> None:
        self.cluster.pause(name)

    def _restore(self, name: str) -> None:
        self.cluster.resume(name)


def _signal_host(cluster: OwnCluster, name: str, *numbers: signal.Signals) -> list[int]:
    """Signal the processes in a node's network namespace and in its containers, and return them."""
    command = [*cluster.network.inside(name), "readlink", "/proc/self/ns/net"]
    network = subprocess.check_output(command, text=True).strip()
    if network == os.readlink("/proc/self/ns/net"):
        raise NothingToStrikeError(f"{name} has no network namespace of its own")
    containers, pids = _containers(cluster, name), []
    for pid in filter(str.isdecimal, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            cgroups = Path(f"/proc/{pid}/cgroup").read_text()
            is_on_host = os.readlink(f"/proc/{pid}/ns/net") == network
            if is_on_host or any(container in cgroups for container in containers):
                pids.append(int(pid))
    for number in numbers:
        for victim in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(victim, number)
    return pids


def _containers(cluster: OwnCluster, name: str) -> list[str]:
    daemon = cluster.fixtures.get(PrivateDaemon.need)
    if not isinstance(daemon, PrivateDaemon):
        return []
    allocs = {path.name for path in cluster.hosts[name].data.glob("alloc/*-*")}
    with daemon.client() as docker:
        return [c["Id"] for c in docker.api.containers() if allocs & set(c["Labels"].values())]


class PowerOffAgent(_OneAgent):
    """Cuts a lab host's power. Elsewhere, it kills the agent, its helpers, its host-network tasks and its containers."""

    def begin(self, source: Entropy) -> str:
        effect = "lost" if self.cluster.lab_hosts else "kept"
        return f"{super().begin(source)}; unsynced writes are {effect}"

    def _inject(self, name: str) -> None:
        if host := self.cluster.lab_hosts.get(name):
            host.power_off()
            self.cluster.kill(name)
            return
        self.cluster.kill(name)
        # Freeze them first, so that none reacts to another's death.
        until(
            lambda: not _signal_host(self.cluster, name, signal.SIGSTOP, signal.SIGKILL),
            seconds=30,
            what=f"{name} to power off",
        )


class FreezeHost(PauseAgent):
    """Suspends the agent with its tasks, like a paused virtual machine."""

    def _inject(self, name: str) -> None:
        super()._inject(name)
        if host := self.cluster.lab_hosts.get(name):
            host.freeze()
        else:
            _signal_host(self.cluster, name, signal.SIGSTOP)

    def _restore(self, name: str) -> None:
        if host := self.cluster.lab_hosts.get(name):
            host.thaw()
        else:
            _signal_host(self.cluster, name, signal.SIGCONT)
        super()._restore(name)


class IsolateHost(_OneAgent):
    """Drops all packets between a client node and every other node. The workload still reaches it."""

    def _inject(self, name: str) -> None:
        pairs = [(name, other) for other in self.cluster.all_names if other != name]
        self.cluster.network.cut([*pairs, *((b, a) for a, b in pairs)])

    def _restore(self, name: str) -> None:  # noqa: ARG002
        self.cluster.network.mend()


class DrainAgent(_OneAgent):
    """Drains the node, and makes it eligible again when the fault ends."""

    def _inject(self, name: str) -> None:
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
