"""Report alerts, and the state of nodes, volumes, backups and ingress certificates. Only the leader does."""

import collections
from collections.abc import Iterable

from nomadpy.feature_state.alerts import ALERTS
from nomadpy.feature_state.volume_operations.volume_replicas import usable_replica
from nomadpy.feature_state.web_certificates import WEB_CERTIFICATES
from nomadpy.models.cluster.cluster_status import BackupStatus
from nomadpy.models.gotime import to_ns
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.node import is_drained, is_suspect
from nomadpy.models.nodes.volume_usage import limit_bytes, used_bytes
from nomadpy.runtime.metrics import Registry
from nomadpy.server.storage.volume_operations.schedule import is_scheduled
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import values

_NODE_STATES = ("initializing", "ready", "suspect", "drained", "disconnected", "down")


class AlertGauges:
    """The series are rebuilt at each scrape, so those of deleted objects disappear."""

    def __init__(self, registry: Registry) -> None:
        self._alerts = registry.table("nomad.nomad.alerts.active")
        self._nodes = registry.table("nomad.nomad.nodes.count")
        self._volumes = registry.table(
            *(
                f"nomad.nomad.host_volume.{name}"
                for name in (
                    "used_bytes",
                    "limit_bytes",
                    "backup_age_seconds",
                    "replica_age_seconds",
                )
            )
        )
        self._snapshots = registry.table("nomad.nomad.snapshot_agent.age_seconds")
        self._certificates = registry.table("nomad.nomad.ingress.certificate.expiration_seconds")

    def clear(self) -> None:
        """Report nothing until the next update."""
        for table in (
            self._alerts,
            self._nodes,
            self._volumes,
            self._snapshots,
            self._certificates,
        ):
            table.clear()

    def update(self, state: Snapshot, backups: Iterable[BackupStatus], now_ns: int) -> None:
        """Set every series."""
        self.clear()
        for alert in values(state.rows(ALERTS)):
            labels = {
                name: getattr(alert, name)
                for name in ("id", "kind", "severity", "namespace", "subject", "incident")
            }
            self._alerts.put(alert.id, labels, [0 if alert.silenced_until else 1])
        counts = collections.Counter(
            "drained"
            if is_drained(node)
            else "suspect"
            if node.status == "ready" and is_suspect(node)
            else node.status
            for node in state.nodes()
        )
        for name in _NODE_STATES:
            self._nodes.put(name, {"state": name}, [counts[name]])
        for volume in state.host_volumes():
            since_ns = volume.last_backup_time or (
                volume.create_time if is_scheduled(state, volume) else 0
            )
            self._volumes.put(
                volume.id,
                {"namespace": volume.namespace, "volume": volume.name, "volume_id": volume.id},
                [
                    used_bytes(state.node(volume.node_id), volume.id),
                    limit_bytes(volume) or None,
                    (now_ns - since_ns) // 10**9 if since_ns else None,
                    _replica_age_s(state, volume, now_ns),
                ],
            )
        for backup in backups:
            if saved_ns := to_ns(backup.last_success):
                self._snapshots.put(
                    backup.destination,
                    {"destination": backup.destination},
                    [(now_ns - saved_ns) // 10**9],
                )
        certificates = state.rows(WEB_CERTIFICATES)
        for row in values(certificates):
            served = certificates.get((row.namespace, "uploaded", row.uploaded)) or row
            if row.jobs and served.not_after_ns:
                labels = {"namespace": row.namespace, "name": row.name, "source": served.kind}
                self._certificates.put(row.key, labels, [(served.not_after_ns - now_ns) // 10**9])


def _replica_age_s(state: Snapshot, volume: HostVolume, now_ns: int) -> int | None:
    """Without a replica on a node that is up, every write since the volume's creation is at risk."""
    if not volume.is_replicated:
        return None
    replica = usable_replica(state, volume)
    return max(0, now_ns - (replica.time if replica else volume.create_time)) // 10**9
