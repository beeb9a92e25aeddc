"""Alerts, the channels that are notified of them, and silences. Times are Unix nanoseconds."""

import re
from typing import Literal

import msgspec

from nomadpy.models.access.variable import Sealed
from nomadpy.models.base import Duration, Wire, always
from nomadpy.models.calls.base import Call
from nomadpy.models.cluster.restarts import AnnouncedRestart
from nomadpy.models.envelope import ALL_NAMESPACES, WriteOptions

MAX_CLOCK_SKEW_S = 10.0

Severity = Literal["warning", "critical"]

KINDS = {
    "node-lost": "node:read",
    "server-lost": "operator:read",
    "no-failure-tolerance": "operator:read",
    "host-cloned": "node:read",
    "dependency-failed": "node:read",
    "disk-full": "node:read",
    "clock-skew": "node:read",
    "tunnel-broken": "node:read",
    "agent-certificate": "node:read",
    "snapshot-failed": "operator:read",
    "volume-outdated": "namespace:host-volume-read",
    "volume-missing": "namespace:host-volume-read",
    "volume-failed-over": "namespace:host-volume-read",
    "volume-replica-behind": "namespace:host-volume-read",
    "volume-backup-inconsistent": "namespace:host-volume-read",
    "volume-backup-failed": "namespace:host-volume-read",
    "restore-test-failed": "namespace:host-volume-read",
    "volume-not-backed-up": "namespace:host-volume-read",
    "volume-full": "namespace:host-volume-read",
    "image-backup-failed": "namespace:read-job",
    "out-of-memory": "namespace:read-job",
    "memory-pressure": "namespace:read-job",
    "process-limit": "namespace:read-job",
    "disk-saturated": "namespace:read-job",
    "cpu-throttled": "namespace:read-job",
    "disk-abandoned": "node:read",
    "file-not-saved": "namespace:read-job",
    "release-failed": "namespace:read-job",
    "release-unproven": "namespace:read-job",
    "release-slow": "namespace:read-job",
    "deployment-failed": "namespace:read-job",
    "job-failed-over": "namespace:read-job",
    "job-avoids-node": "namespace:read-job",
    "worker-replaced": "namespace:read-job",
    "job-unhealthy": "namespace:read-job",
    "periodic-run-missed": "namespace:read-job",
    "results-deleted-early": "namespace:read-job",
    "ingress-certificate": "namespace:read-job",
    "ingress-errors": "namespace:read-job",
    "ingress-slow": "namespace:read-job",
    "channel-failing": "namespace:read-job",
}
"""The capability that reveals each kind of alert. Causes come before their consequences."""
LOST_HOST = ("node-lost", "server-lost")
DEPENDENCY_FAILED = "dependency-failed"
OUTAGE = "cluster-outage"
"""The kind of the message that follows a loss of quorum. It is never a current alert."""
RESTART = "restart"
"""The kind of the silence as which the API accepts and shows an announced restart."""
FAULT = "fault"
"""The kind of a silence that announces the failures that a test causes on a host or in a job."""
AGENT_RESTART = "The agent is restarting, and its tasks keep running"
"""The comment of such a silence if the host stays up. Clients send it, so it must not change."""

CHANNEL_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,63}")
RUNS_CHANNEL = "runs"
"""The type of a channel that gets signed notices of run results."""
SECRET_PREFIX = "whsec_"  # noqa: S105
WITHOUT_ALERTS = ("heartbeat", RUNS_CHANNEL)

ScopedName = tuple[str, str]
"""A namespace, or "*" for the whole cluster, and a name."""
NoticeKey = tuple[str, str, str]


def capability_for(kind: str, namespace: str) -> str:
    """Return the capability that a caller needs to see an alert."""
    needed = KINDS.get(kind, "management")
    return "operator:read" if needed.startswith("namespace:") and not namespace else needed


class Alert(Wire, frozen=True, kw_only=True):
    """A current problem. Namespace is "" if it concerns the cluster. Alerts with the same Incident share their messages.

    ClearTime is set while a problem that has gone away is watched for a recurrence. Times are Unix nanoseconds, or 0.
    An alert about requests has the Jobs that serve them, and a WorstPath for callers with read-logs.
    """

    id: str
    kind: str
    severity: Severity
    namespace: str
    subject: str
    cause: str
    next_step: str
    incident: str = ""
    start_time: int = 0
    modify_time: int = 0
    clear_time: int = 0
    silenced_until: int = 0
    jobs: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    worst_path: str | msgspec.UnsetType = msgspec.UNSET

    def for_reader(self, *, can_read_logs: bool) -> Alert:
        """Return a stored alert with its worst path in the cause, or without that path."""
        if self.worst_path and can_read_logs:
            cause = f"{self.cause}. The worst path is {self.worst_path}"
            return msgspec.structs.replace(self, cause=cause)
        return msgspec.structs.replace(self, worst_path=msgspec.UNSET)


class AlertChannelSpec(Wire, frozen=True, kw_only=True):
    """A channel to add. Type is apprise, webhook, alertmanager, heartbeat or runs; the URL decides between the first two by default.

    Secret signs the notices of a runs channel.
    """

    name: str = ""
    url: str = ""
    type: str = ""
    min_severity: str = "warning"
    secret: str = ""

    def __repr__(self) -> str:
        """Omit the URL."""
        return f"AlertChannelSpec({self.name!r})"


class AlertChannel(Wire, frozen=True, kw_only=True):
    """A channel without its URL. Namespace is "*" for the whole cluster. A Restricted channel reaches only public addresses."""

    namespace: str
    name: str
    type: str
    scheme: str
    min_severity: str = "warning"
    restricted: bool = False
    error: str = ""
    last_delivery_time: int = 0
    modify_index: int | msgspec.UnsetType = msgspec.UNSET
    """Deliveries do not change it. Rows from before log format 16 have none."""


class StoredChannel(AlertChannel, frozen=True, kw_only=True):
    """hidden_kinds: the alerts that its creator was not allowed to see."""

    sealed: Sealed
    can_read_logs: bool | msgspec.UnsetType = msgspec.UNSET
    hidden_kinds: tuple[str, ...] = ()

    @property
    def key(self) -> ScopedName:
        """The row's key."""
        return self.namespace, self.name


class AlertSilenceSpec(Wire, frozen=True, kw_only=True):
    """A silence to add. A final * in Subject matches any text, and an empty Kind matches every kind."""

    subject: str = ""
    kind: str = ""
    duration: Duration = 0
    comment: str = ""


class AlertSilence(Wire, frozen=True, kw_only=True):
    """Suppresses messages until EndTime, in Unix nanoseconds. Namespace is "*" for the whole cluster."""

    id: str
    namespace: str
    subject: str
    kind: str = ""
    comment: str = ""
    start_time: int | msgspec.UnsetType = msgspec.UNSET
    end_time: int = 0

    @classmethod
    def of_restart(cls, restart: AnnouncedRestart) -> AlertSilence:
        """Return an announced restart as the API shows it."""
        return cls(
            id=restart.id,
            namespace=ALL_NAMESPACES,
            subject=f"host/{restart.host}",
            kind=RESTART,
            comment=restart.comment,
            start_time=restart.start_time or msgspec.UNSET,
            end_time=restart.end_time,
        )

    def as_restart(self) -> AnnouncedRestart:
        """Return the absence that a host's silence of the kind RESTART or FAULT announces."""
        return AnnouncedRestart(
            id=self.id,
            host=self.subject.removeprefix("host/"),
            start_time=self.start_time or 0,
            end_time=self.end_time,
            keeps_tasks=self.comment == AGENT_RESTART,
            comment=self.comment,
        )


class Notice(Wire, frozen=True, kw_only=True):
    """The latest message about one incident for one channel. It is pending until `delivered` reaches `revision`.

    alerts: those that the message describes. alert_ids: all that it counts. end_time: set once the incident is over.
    """

    channel: ScopedName
    incident: str
    alerts: tuple[Alert, ...]
    alert_ids: tuple[str, ...]
    severity: Severity
    time: int
    end_time: int = 0
    revision: int = 1
    delivered: int = 0

    @property
    def key(self) -> NoticeKey:
        """The row's key."""
        return *self.channel, self.incident


class ChannelWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Alerts.SetChannel."""

    spec: AlertChannelSpec
    options: WriteOptions = WriteOptions()


class SilenceWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Alerts.SetSilence."""

    spec: AlertSilenceSpec
    options: WriteOptions = WriteOptions()


class RebootReport(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A client's or a server's report that its host is about to reboot, or is back. keeps_tasks: only the agent restarts."""

    node_id: str = ""
    secret_id: str = ""
    server_name: str = ""
    is_back: bool = False
    keeps_tasks: bool = False


class HostCheckRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """subnets: those of the nodes to ping through the tunnel."""

    node_id: str = ""
    subnets: tuple[str, ...] = ()


class HostFinding(Call, frozen=True, kw_only=True, omit_defaults=True):
    """The result of one of `doctor`'s checks. The last three fields describe a disk."""

    status: str
    message: str
    fix: str = ""
    path: str = ""
    used_bytes: int = 0
    free_bytes: int = 0


class MemoryFinding(Call, frozen=True, kw_only=True):
    """A job that has exhausted memory, processes or disk bandwidth on a host, or is about to. kind: the alert's."""

    kind: str
    namespace: str
    job_id: str
    message: str
    fix: str


class HostReport(Call, frozen=True, kw_only=True, omit_defaults=True):
    """An agent's local measurements. time: when the request arrived. unreachable: the subnets that did not respond.

    settings: see doctor/shared_settings.py.
    """

    time: int
    disks: tuple[HostFinding, ...] = ()
    certificates: tuple[HostFinding, ...] = ()
    unreachable: tuple[str, ...] = ()
    reboot_reason: str = ""
    memory: tuple[MemoryFinding, ...] = ()
    unreserved_reason: str = ""
    settings: dict[str, dict[str, str]] = always(dict)


class Reach(Call, frozen=True, kw_only=True):
    """Limits a delivery to the public addresses that are in an `allowed` CIDR block and not `denied`."""

    allowed: tuple[str, ...] = ()
    denied: tuple[str, ...] = ()


class Delivery(Call, frozen=True, kw_only=True):
    """A request to the notification worker. `validate` only parses an Apprise URL. `level` is an Apprise notification type."""

    action: Literal["get", "post", "apprise", "validate"]
    url: str
    title: str = ""
    body: str = ""
    level: str = "info"
    incident: str = ""
    reach: Reach | None = None
    environment: dict[str, str] = always(dict)
    headers: dict[str, str] = always(dict)
    is_result: bool = False
    """Whether it is the notice of a run's result. Many of those are sent at a time."""

    def __repr__(self) -> str:
        """Omit the URL."""
        return f"Delivery({self.action!r}, {self.title!r})"
