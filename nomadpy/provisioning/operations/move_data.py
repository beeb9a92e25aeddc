"""Move one host's data directory to another disk. The cluster prepares for it as for a reboot."""

import posixpath
import shlex
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

import msgspec

from nomadpy.api_client.errors import UsageError
from nomadpy.models.cluster.restarts import MAX_GRACE_S
from nomadpy.provisioning import inventory, maintenance
from nomadpy.provisioning.operations.reboot import HostReboot, HostRestart, RebootOptions
from nomadpy.provisioning.remote.facts import HostFacts
from nomadpy.provisioning.remote.operation import indented
from nomadpy.provisioning.remote.servers import server_health


@dataclass(frozen=True, kw_only=True)
class MoveDataOptions(RebootOptions):
    """hosts: exactly one. target: an absolute path on it."""

    target: str


class MoveFacts(msgspec.Struct, frozen=True, kw_only=True):
    """temporary_mount: the target's mount point, if nothing mounts it at boot."""

    is_switched: bool = False
    size_mb: int = 0
    free_mb: int = 0
    temporary_mount: str = ""
    has_rsync: bool = True


class MoveDataPlan(NamedTuple):
    """stop: what stopping the host interrupts."""

    stop: HostReboot
    target: str
    facts: MoveFacts
    warnings: Sequence[str] = ()

    def describe(self) -> list[str]:
        """Return the plan's lines."""
        agent = self.stop.host.agent
        title = f"{agent.name} ({self.stop.host.destination})"
        if self.facts.is_switched:
            return indented(
                title, [f"Its data is already in {self.target}. Check that it is in service"]
            )
        steps = [
            *([] if self.facts.has_rsync else ["Install rsync"]),
            f"Copy {self.facts.size_mb} MiB from {agent.data_dir} to {self.target}, which has {self.facts.free_mb} MiB free",
            "Stop its agent and tasks, copy the last changes, and compare every file",
            f"Make {agent.data_dir} a symlink to the copy, and keep the original",
            *self.stop.effects,
            *(f"Writes pause for a switchover: {name}" for name in self.stop.primaries),
        ]
        return [*indented(title, steps), *self.warnings]


class MoveData(HostRestart[MoveDataOptions]):
    """See `Operation`."""

    not_done = "keeps its data where it was"

    def plan(self) -> MoveDataPlan:
        """Take the lock, and check the host and the target."""
        target = posixpath.normpath(self.options.target)
        if not posixpath.isabs(target):
            raise UsageError(f'"{target}" is not an absolute path, such as /mnt/disk/nomadpy.')
        self.take_lock()
        (host,) = self.hosts.open_all(self.options.hosts, inventory.members(self.client))
        facts = msgspec.convert(
            host.call("check_data_move", **_paths(host.facts, target)), MoveFacts
        )
        warnings = []
        if facts.temporary_mount:
            warnings.append(
                f"Warning: {facts.temporary_mount} is not in /etc/fstab. After a reboot, the agent waits until it is mounted."
            )
        if host.agent.server_id and len(server_health(self.client)) < 3:
            warnings.append(
                "With fewer than three servers, the API is unavailable while it is stopped"
            )
        (stop,) = self._inspect([host])
        return MoveDataPlan(stop, target, facts, warnings)

    def apply(self, plan: MoveDataPlan) -> None:
        """Move the data, and wait until the host's jobs are healthy."""
        host = self.hosts.of(plan.stop.host)
        data_dir = host.agent.data_dir

        def switch() -> None:
            maintenance.announce_restart(self.client, host.agent.name, MAX_GRACE_S)
            self.client.close()  # The connection may lead to this host.
            host.call("switch_data", **_paths(host.facts, plan.target))

        if not plan.facts.is_switched:
            if not plan.facts.has_rsync:
                host.install_packages(["rsync"])
            host.call("copy_data", data_dir=data_dir, target=plan.target)
        if plan.facts.is_switched and not plan.stop.was_interrupted:
            host.call("switch_data", **_paths(host.facts, plan.target))
            node = self._node(host)
            self._wait(host, "did not rejoin", lambda: self._absence(host, node, is_voter=False))
        else:
            self._cycle(host, switch)
        self.progress.report(f"{host.agent.name} keeps its data in {plan.target}.")
        if originals := host.call("data_leftovers", data_dir=data_dir):
            self.progress.report(
                f"To free the old disk, run on the host: {shlex.join(['rm', '-r', *originals])}"
            )


def _paths(host: HostFacts, target: str) -> dict[str, str]:
    return {"data_dir": host.agent.data_dir, "state_dir": host.agent.state_dir, "target": target}
