"""The procedures that protect the `stack` workload's data and maintain its hosts: replicas, backups, reboots and replacement."""

import json
import re
import threading
from datetime import UTC, datetime
from typing import Any

from jepsen_style.fixtures.bucket import Bucket
from jepsen_style.fixtures.managed_cluster import CommandError
from jepsen_style.fixtures.ssh import Ssh
from jepsen_style.nemesis.procedures import Drain, HostProcedure, Move, Procedure, WrongEffectError
from jepsen_style.workload.stack import VOLUME, AnnouncedLoss
from nomadpy.agent.drivers import shutdown
from nomadpy.models.nodes.node import NOT_RESPONDING
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.units import SECOND

_BOOT_S = 3.0
_STEP_TIMEOUT = "-timeout=150s"
_LOSS = re.compile(r"^Recovering the volume .*? Writes made after (\S+ \S+) UTC.*", re.MULTILINE)


class Replica(Procedure):
    """Copies the database's volume to another node. Every other time, it starts without a replica."""

    lead_s = 2.0

    def prepare(self) -> None:
        stack = self.stack
        # A partner that destroys the volume needs the replica.
        if stack.replication()["NodeID"] and stack.alternate("seed") and not self.loses_host:
            self.cluster.cli(self.cluster.names[0], "volume", "replica", "disable", "-yes", VOLUME)
            stack.await_settled()
        self._verb = "synced" if stack.replication()["NodeID"] else "seeded"
        self._epoch = stack.volume().get("Epoch")

    def _perform(self, source: Entropy) -> str:
        self._started_ns = SystemClock().now_ns()
        self.command(source, "volume", "replica", "enable", VOLUME)
        # These partners can take the new copy away again.
        if not isinstance(self.partner, Move | Replace) and not self._is_fresh():
            raise RuntimeError("the command succeeded, but the replica is older than the command")
        return self._verb

    def has_started(self) -> bool:
        return self.stack.volume().get("Epoch") != self._epoch

    def verify(self) -> None:
        self.wait(self._is_fresh, "a replica that is newer than the command")

    def _is_fresh(self) -> bool:
        return bool(self.stack.replication()["Time"] >= self._started_ns)


class ClusterBackup(Procedure):
    """Backs up the state and the volume to the bucket. Every other time it uses `backup enable`, which also tests restores."""

    needs = frozenset({Bucket.need})
    lead_s = 3.0

    def prepare(self) -> None:
        self._run_time = self._status()["Policy"]["RunTime"]
        self._verb = "enable" if self.stack.alternate("enable") else "run"

    def _perform(self, source: Entropy) -> str:
        self._started_ns = SystemClock().now_ns()
        if self._verb == "enable":
            self._bucket.enable(source.choice(self.cluster.names))
        else:
            self.command(source, "backup", "run")
        times = {item["Kind"]: item["BackupTime"] for item in self._status()["Items"]}
        if stale := [kind for kind in ("state", "volume") if times[kind] < self._started_ns]:
            raise RuntimeError(f"the command succeeded without a new backup of the {stale[0]}")
        return self._verb

    def has_started(self) -> bool:
        return bool(self._status()["Policy"]["RunTime"] != self._run_time)

    def verify(self) -> None:
        server = self.cluster.names[0]
        self.cluster.cli(server, "backup", "verify", str(self._bucket.recovery_file))
        rows = json.loads(self.cluster.cli(server, "volume", "backup", "list", "-json", VOLUME))
        if all(row["Time"] < self._started_ns for row in rows):
            raise RuntimeError("the bucket has no backup of the volume since the command")

    @property
    def _bucket(self) -> Bucket:
        bucket = self.cluster.fixtures[Bucket.need]
        assert isinstance(bucket, Bucket)
        return bucket

    def _status(self) -> dict[str, Any]:
        return dict(self.cluster.request("GET", "/v1/backup"))


class _OverSsh(HostProcedure):
    needs = frozenset({Ssh.need})

    @property
    def ssh(self) -> Ssh:
        ssh = self.cluster.fixtures[Ssh.need]
        assert isinstance(ssh, Ssh)
        return ssh


class ClusterReboot(_OverSsh):
    """Runs `cluster reboot` for the database's host. Every other time, it also reboots the leader."""

    lead_s = 12.0

    def prepare(self) -> None:
        super().prepare()
        names = [self._node]
        if self.stack.alternate("leader"):
            names.append(self.wait(self.cluster.leader, "a leader"))
        self._boots = {name: self.cluster.boot_id(name) for name in names}

    def _perform(self, source: Entropy) -> str:
        self.ssh.restart = self._restart
        server = source.choice(self.cluster.names)
        self.ssh.cli(server, "cluster", "reboot", "-yes", _STEP_TIMEOUT, *self._boots)
        return ", ".join(self._boots)

    def has_started(self) -> bool:
        return bool(self.node(self._node)["SchedulingEligibility"] != "eligible")

    def verify(self) -> None:
        for name, boot in self._boots.items():
            if self.cluster.boot_id(name) == boot:
                raise RuntimeError(f"{name} was not rebooted")
        if not isinstance(self.partner, Drain) and self.has_started():
            raise RuntimeError(f"{self._node} is still ineligible after its reboot")

    def _restart(self, name: str) -> None:
        """Stop the agent and then its tasks, in the order of the systemd units."""
        host = self.cluster.hosts[name]
        with host.lock:
            self.cluster.stop_node(name)
            shutdown.stop_tasks(str(host.data / "alloc"))
            with self.powered_off(name):
                threading.Event().wait(_BOOT_S)
            self.start(name)


class Replace(_OverSsh):
    """Destroys the database's host under load, and runs `cluster replace` for a blank host with its name and address."""

    lead_s = 8.0
    destroys_host = True
    _destroyed_ns = 0

    def prepare(self) -> None:
        if self._destroyed_ns:
            return
        self.cluster.cli(self.cluster.names[0], "volume", "replica", "enable", VOLUME)
        self._copied_ns = self.stack.replication()["Time"]
        self._node = self.stack.database_node()
        self._old_id = self.cluster.node_id(self._node)

    def _perform(self, source: Entropy) -> str:
        host = self.cluster.hosts[self._node]
        if not self._destroyed_ns:
            with host.lock, self.powered_off(self._node):
                self._destroyed_ns = SystemClock().now_ns()
                self.cluster.wipe(host)
            self.wait(self._is_missed, f"the servers to miss {self._node}")
        arguments = ("-yes", _STEP_TIMEOUT, self._node, f"root@{host.address}")
        try:
            output = self.ssh.cli(
                source.choice(self.cluster.names), "cluster", "replace", *arguments
            )
        except CommandError as error:
            # The servers finish a recovery that the command has started.
            self._accept_loss(error.output)
            raise
        return f"{self._node}, {self._accept_loss(output)}"

    def has_started(self) -> bool:
        return self._old_node().get("Status") != "ready"

    @property
    def is_host_missing(self) -> bool:
        return bool(self._destroyed_ns) and self._node in self.cluster.blank

    def verify(self) -> None:
        revoked = self.cluster.request("GET", "/v1/cluster/revocations")
        if all(row["ID"] != self._old_id for row in revoked):
            raise RuntimeError(f"the old {self._node} was not revoked")
        node = self.node(self._node)
        if node["ID"] == self._old_id or node["Status"] != "ready":
            raise RuntimeError(f"no new node named {self._node} is ready")

    def _old_node(self) -> dict[str, Any]:
        nodes = self.cluster.request("GET", "/v1/nodes")
        return next((node for node in nodes if node["ID"] == self._old_id), {})

    def _is_missed(self) -> bool:
        node = self._old_node()
        return node.get("Status") != "ready" or node.get("StatusDescription") == NOT_RESPONDING

    def _accept_loss(self, output: str) -> str:
        """Excuse the writes that the command announced as lost, and describe them."""
        if not (announced := _LOSS.search(output)):
            return "no recovery started"
        since_ns = (
            int(datetime.fromisoformat(announced[1]).replace(tzinfo=UTC).timestamp()) * SECOND
        )
        # Otherwise the product could excuse any loss by announcing it.
        if since_ns + SECOND <= self._copied_ns and "has a replica from" not in announced[0]:
            raise WrongEffectError(f"the recovery ignored a newer replica: {announced[0]}")
        self.stack.losses.append(AnnouncedLoss(since_ns, self._destroyed_ns))
        return f"up to {(self._destroyed_ns - since_ns) / SECOND:.0f} s of writes lost"
