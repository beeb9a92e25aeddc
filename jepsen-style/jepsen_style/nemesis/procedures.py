"""What an operator does to the `stack` workload, and the effect that each procedure must have."""

import contextlib
import json
import shutil
import threading
from collections.abc import Iterator
from typing import ClassVar

from jepsen_style.fixtures.release import Rebuild
from jepsen_style.nemesis.agents import PowerOffAgent
from jepsen_style.nemesis.base import NothingToStrikeError
from jepsen_style.nemesis.lifecycle import Operation, UpgradeDowngrade
from jepsen_style.nemesis.trust import RotateCa
from jepsen_style.workload.stack import STACK, VOLUME, StackLedger
from nomadpy.demo.leftovers import end_processes_of
from nomadpy.runtime.entropy import Entropy


class WrongEffectError(RuntimeError):
    """A command did something that it must never do, so no other procedure excuses it."""


class Procedure(Operation):
    """An operation on the stack that can overlap with another. Its methods raise RuntimeError or TimeoutError."""

    lead_s: ClassVar[float] = 6.0
    """The longest time that it runs before the second procedure starts."""
    changes: ClassVar[str] = ""
    """Procedures that change the same thing can undo each other's effect."""
    needs: ClassVar[frozenset[str]] = frozenset()
    """The fixtures that it requires, besides the workload's."""
    destroys_host: ClassVar[bool] = False
    """Whether the stack stays down until it has succeeded."""
    partner: Procedure | None = None
    """The procedure that it overlaps with."""

    @property
    def loses_host(self) -> bool:
        """Whether its partner destroys the database's host."""
        return self.partner is not None and self.partner.destroys_host

    @property
    def is_host_missing(self) -> bool:
        """Whether a host that it destroyed has no replacement."""
        return False

    @property
    def stack(self) -> StackLedger:
        """The workload. Raises NothingToStrikeError if the run has another one."""
        if not isinstance(self.cluster.workload, StackLedger):
            raise NothingToStrikeError(f"it requires --workload {StackLedger.name}")
        return self.cluster.workload

    def prepare(self) -> None:
        """Choose a target while the cluster is still idle."""

    def run(self, source: Entropy) -> str:
        """Run the procedure without waiting for an idle cluster, and return a description."""
        return self._perform(source)

    def has_started(self) -> bool:
        """Return whether the servers have accepted the command, which can take long to launch on a busy machine."""
        return True

    def verify(self) -> None:
        """Check the effect of a successful run, once the stack has settled."""

    def command(self, source: Entropy, *arguments: str) -> str:
        """Run a command against a random server, and return its output."""
        return self.cluster.cli(source.choice(self.cluster.names), *arguments)


class Deploy(Procedure):
    """Replaces every task with `up`."""

    changes = "release"

    def prepare(self) -> None:
        self._tag = next(self.stack.tags)

    def _perform(self, source: Entropy) -> str:
        self.stack.up(source.choice(self.cluster.names), self._tag)
        return f"tag {self._tag}"

    def has_started(self) -> bool:
        return self._tag in self.stack.submitted_tags().values()

    def verify(self) -> None:
        if set((tags := self.stack.submitted_tags()).values()) != {self._tag}:
            raise RuntimeError(f"tag {self._tag} was deployed, but the stack runs {tags}")


class Rollback(Procedure):
    """Returns to the previous good release."""

    changes = "release"

    def prepare(self) -> None:
        server = self.cluster.names[0]
        try:
            self.cluster.cli(server, "stack", "rollback", "-dry-run", STACK)
        except RuntimeError as error:
            if "no earlier good release" not in str(error):
                raise
            self.stack.up(server, next(self.stack.tags))
        self._tag = max(self.stack.submitted_tags().values())

    def _perform(self, source: Entropy) -> str:
        self.command(source, "stack", "rollback", STACK)
        return f"from tag {self._tag}"

    def has_started(self) -> bool:
        return min(self.stack.submitted_tags().values()) < self._tag

    def verify(self) -> None:
        if max((tags := self.stack.submitted_tags()).values()) >= self._tag:
            raise RuntimeError(f"tag {self._tag} was rolled back, but the stack runs {tags}")


class _VolumeProcedure(Procedure):
    def has_started(self) -> bool:
        return bool((self.stack.volume().get("Operation") or {}).get("Step"))


class Move(_VolumeProcedure):
    """Moves the database's volume."""

    lead_s = 2.0
    changes = "node"

    def prepare(self) -> None:
        self._node = self.stack.database_node()

    def _perform(self, source: Entropy) -> str:
        self.command(source, "volume", "move", VOLUME)
        return f"from {self._node}"

    def verify(self) -> None:
        if self.stack.database_node() == self._node:
            raise RuntimeError(f"the volume is still on {self._node}")


class Drain(Move):
    """Drains the database's node, with its volume."""

    lead_s = 6.0

    def prepare(self) -> None:
        super().prepare()
        self._node_id = self.cluster.node_id(self._node)

    def _perform(self, source: Entropy) -> str:
        self.command(source, "node", "drain", "-enable", "-yes", "-move-volumes", self._node_id)
        for alloc in self.cluster.request("GET", "/v1/allocations", task_states="false"):
            if (alloc["NodeID"], alloc["ClientStatus"]) == (self._node_id, "running"):
                raise RuntimeError(f"the drain finished, but {alloc['ID']} is still running")
        return self._node

    def verify(self) -> None:
        super().verify()
        for node in self.cluster.request("GET", "/v1/nodes"):
            if (node["ID"], node["SchedulingEligibility"]) == (self._node_id, "eligible"):
                raise RuntimeError(f"{self._node} was drained, but is eligible again")


class Backup(_VolumeProcedure):
    """Backs up the database's volume."""

    lead_s = 0.5

    def _perform(self, source: Entropy) -> str:
        self._id = self.command(source, "volume", "backup", "create", VOLUME).split()[-1]
        return self._id

    def verify(self) -> None:
        rows = self.cluster.cli(self.cluster.names[0], "volume", "backup", "list", "-json", VOLUME)
        if all(row["ID"] != self._id for row in json.loads(rows)):
            raise RuntimeError(f"backup {self._id} is not in the repository")


class Failover(Procedure):
    """Kills the leader, and restarts it once another server has taken over."""

    lead_s = 1.0

    def _perform(self, source: Entropy) -> str:  # noqa: ARG002
        name: str = self.wait(self.cluster.leader, "a leader")
        # The lock keeps an upgrade from starting the node.
        with self.cluster.hosts[name].lock:
            self.cluster.kill(name)
            self.wait(lambda: self.cluster.leader() not in (None, name), "a new leader")
            self.start(name)
            self.wait(lambda: self.is_connected(self.cluster.hosts[name]), f"{name} to rejoin")
        return name


class HostProcedure(Procedure):
    """Takes down the database's host, or the replica's if its partner destroys the database's."""

    def prepare(self) -> None:
        stack = self.stack
        self._node: str = (
            stack.replication()["NodeName"] if self.loses_host else stack.database_node()
        )

    @contextlib.contextmanager
    def powered_off(self, name: str) -> Iterator[None]:
        """Kill everything on a node's host, which stays off during the block. The caller holds its lock."""
        with self.cluster.marked_off(name):
            PowerOffAgent(self.cluster, self.note)._inject(name)
            # The website has its own network namespace.
            end_processes_of(self.cluster.hosts[name].data)
            yield


class Reboot(HostProcedure):
    """Powers off the database's host. Half of the time, it stays off until the servers replace its tasks."""

    def _perform(self, source: Entropy) -> str:
        name, host = self._node, self.cluster.hosts[self._node]
        is_long = source.choice((False, True))
        with host.lock:
            with self.powered_off(name):
                if is_long:
                    self.wait(lambda: self.node(name)["Status"] != "ready", f"{name} to be down")
                else:
                    threading.Event().wait(self.lead_s)
            self.start(name)
            self.wait(lambda: self.is_connected(host), f"{name} to reconnect")
        return f"{name}, marked down" if is_long else name


class Upgrade(Procedure, UpgradeDowngrade):
    """Restarts one node at a time on the build that it is not running."""

    needs = frozenset({Rebuild.need})
    _build = Rebuild

    def _perform(self, source: Entropy) -> str:  # noqa: ARG002
        for name in self._order():
            self._await_healthy(f"before {name} is upgraded")
            with self.cluster.hosts[name].lock:
                self._upgraded.symmetric_difference_update({name})
                # A destroyed host's replacement starts on the new build.
                if name not in self.cluster.blank:
                    self._restart(name, "upgraded")
        return "every node"


class Rotation(Procedure, RotateCa):
    """Rotates the CA."""

    lead_s = 1.0

    def has_started(self) -> bool:
        return bool(self.cluster.request("GET", "/v1/cluster/ca-rotation")["Phase"])

    def prepare(self) -> None:
        self._old = self._authority()

    def _perform(self, source: Entropy) -> str:
        self._run_commands(server := source.choice(self.cluster.names))
        return f"through {server}"

    def verify(self) -> None:
        self._await_rotation(self._old)


class StaleRestore(Backup):
    """Loses writes and leaks a directory on purpose: keeps a copy of the volume, and restores an earlier backup."""

    def _perform(self, source: Entropy) -> str:
        path, backup_id = self.stack.volume()["HostPath"], super()._perform(source)
        threading.Event().wait(5)
        self.command(source, "job", "stop", self.stack.job_id("db"))
        self.wait(lambda: not self.stack.volume().get("Allocations"), "the database to stop")
        shutil.copytree(path, f"{path}.old")
        self.command(source, "volume", "backup", "restore", VOLUME, backup_id)
        self.stack.up(self.cluster.names[0], next(self.stack.tags))
        return backup_id
