"""The inputs and results of the checks that raise alerts."""

import hashlib
import shlex
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple

from nomadpy.models.calls.services import ServiceTraffic
from nomadpy.models.cluster.alerts import (
    KINDS,
    Alert,
    HostReport,
    Severity,
)
from nomadpy.models.cluster.cluster_status import BackupStatus
from nomadpy.models.cluster.machines import HostCopy
from nomadpy.models.gotime import from_ns
from nomadpy.models.images import ImageKey
from nomadpy.models.network.requests import ReleaseMark, RequestFigures
from nomadpy.models.nodes.host_volume import Database, HostVolume
from nomadpy.runtime.error_text import without_errno
from nomadpy.runtime.printable import one_line
from nomadpy.runtime.units import SECOND
from nomadpy.state.engine.snapshot import Snapshot

MINUTE = 60 * SECOND
HOUR = 60 * MINUTE
MAX_TEXT = 500
_KIND_ORDER = {kind: position for position, kind in enumerate(KINDS)}


class ServerState(NamedTuple):
    """is_peer: whether it is in the Raft configuration, from which autopilot removes dead servers."""

    name: str
    is_alive: bool
    is_voter: bool
    is_peer: bool


class HostState(NamedTuple):
    """skew_s: the least by which the host's clock differs from the leader's."""

    report: HostReport
    skew_s: float


class Facts(NamedTuple):
    """The state, and what the leader knows besides.

    hosts: by name, for those that responded. growth: bytes per second by host name and path, or by namespace and volume ID,
    once there is enough history. requests: by namespace, for the services that may be failing or slow.
    dependency_reports: by name, what the servers that are also clients report outside the log.
    error_onsets_ns: by namespace and service, when its current run of failing requests began.
    """

    state: Snapshot
    now_ns: int
    servers: Sequence[ServerState]
    hosts: Mapping[str, HostState]
    growth: Mapping[tuple[str, str], float]
    snapshots: Sequence[BackupStatus]
    snapshot_interval_s: float
    failing_traffic: Sequence[ServiceTraffic]
    image_errors: Mapping[ImageKey, str]
    database_of: Callable[[Snapshot, HostVolume], Database | None]
    host_copies: Sequence[HostCopy] = ()
    requests: Mapping[str, RequestFigures] = frozendict()
    releases_of: Callable[[Snapshot, str, Sequence[str]], Sequence[ReleaseMark]] = lambda *_: ()
    dependency_reports: Mapping[str, str] = frozendict()
    error_onsets_ns: Mapping[tuple[str, str], int] = frozendict()


class Problem(NamedTuple):
    """wait_s: how long it must last to become an alert. affects: the namespaces that had work on a lost host.

    The alert's start time is 0, unless the check knows that the problem has restarted.
    """

    alert: Alert
    wait_s: float
    affects: frozenset[str] = frozenset()


class Condition(NamedTuple):
    """Something that can be wrong. `object_id` distinguishes subjects with the same name."""

    kind: str
    subject: str
    namespace: str = ""
    object_id: str = ""

    @property
    def id(self) -> str:
        """The ID of its alert."""
        return digest(*self)

    def problem(
        self, severity: Severity, cause: str, next_step: str, *, wait_s: float = 0, group: str = ""
    ) -> Problem:
        """Report the problem. Those with the same `group` form one incident."""
        alert = Alert(
            id=self.id,
            kind=self.kind,
            severity=severity,
            namespace=self.namespace,
            subject=_text(self.subject),
            cause=_text(without_errno(cause)),
            next_step=_text(next_step),
            incident=digest(group) if group else self.id,
        )
        return Problem(alert, wait_s)

    def unknown(self) -> Unknown:
        """Report that there is no evidence either way."""
        return Unknown(self.id)


class Unknown(NamedTuple):
    """Keeps an alert as it is, if it exists. Missing data must not resolve a problem."""

    alert_id: str


Results = Iterator[Problem | Unknown]
Check = Callable[[Facts], Results]


def digest(*parts: str) -> str:
    """Return a stable ID."""
    return hashlib.sha256("\0".join(parts).encode()).hexdigest()[:16]


def by_urgency(alert: Alert) -> tuple[bool, int, str, str]:
    """A sort key that puts critical alerts first, and causes before their consequences."""
    return (
        alert.severity != "critical",
        _KIND_ORDER.get(alert.kind, 0),
        alert.namespace,
        alert.subject,
    )


def command(name: str, namespace: str, *operands: str) -> str:
    """Return a command in backticks that is safe to paste into a shell."""
    flags = [] if namespace == "default" else ["-namespace", namespace]
    if operands and operands[0].startswith("-"):
        flags.append("--")
    return f"`{shlex.join(['nomadpy', *name.split(), *flags, *operands])}`"


def timestamp(time_ns: int) -> str:
    """Format a time to the minute."""
    return f"{from_ns(time_ns)[:16].replace('T', ' ')} UTC"


def _text(text: str) -> str:
    line = one_line(" ".join(text.split()))
    return line if len(line) <= MAX_TEXT else f"{line[: MAX_TEXT - 3]}..."
