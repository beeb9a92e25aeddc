"""Work out how long the cluster had no leader, and tell the channels once it has one again. Does no I/O.

Nothing can be replicated during an outage. Instead, each server tracks its own latest period without a leader, and sends it
with its hellos. The cluster was out where the periods of a majority overlap.
"""

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from nomadpy.feature_state.alerts import ALERT_CHANNELS, ALERT_SILENCES
from nomadpy.hcl.durations import format_duration
from nomadpy.models.cluster.alerts import (
    OUTAGE,
    WITHOUT_ALERTS,
    Notice,
)
from nomadpy.models.cluster.hosts import LeaderGap
from nomadpy.models.envelope import ALL_NAMESPACES
from nomadpy.runtime.units import SECOND
from nomadpy.server.alerts.notices import Changes
from nomadpy.server.alerts.tracker import silenced_until
from nomadpy.server.kernel.problems import Condition, Facts
from nomadpy.state.engine.table import select, values
from nomadpy.state.tables.restarts import restarting_hosts

MIN_OUTAGE_NS = 20 * SECOND
"""Longer than an election."""


class LeaderContact:
    """One server's contact with a leader. last_ns: when it last had one, which the daemon keeps across restarts."""

    def __init__(self) -> None:
        self.last_ns = 0
        self.gap: LeaderGap | None = None
        self._has_leader = False

    def observe(self, now_ns: int, others: Iterable[LeaderGap | None], *, has_leader: bool) -> None:
        """Call this about once a second. others: the gaps of the other servers."""
        if has_leader:
            if not self._has_leader and 0 < self.last_ns <= now_ns - MIN_OUTAGE_NS:
                self.gap = LeaderGap(start_ns=self.last_ns, end_ns=now_ns)
            self.last_ns = now_ns
        self._has_leader = has_leader
        if self.gap and any(gap.is_reported for gap in _overlapping(self.gap, others)):
            self.mark_reported()

    def mark_reported(self) -> None:
        """Keep this server and, through its hellos, later leaders from reporting the gap."""
        self.gap = self.gap and replace(self.gap, is_reported=True)


def unreported_outage(own: LeaderGap, voters: Sequence[LeaderGap | None]) -> LeaderGap | None:
    """Return the part of the leader's gap that a majority shared. voters: one entry for each, including the leader."""
    gaps = _overlapping(own, voters)
    if 2 * len(gaps) <= len(voters) or any(gap.is_reported for gap in gaps):
        return None
    shared = _intersection(gaps)
    return shared if shared.end_ns - shared.start_ns >= MIN_OUTAGE_NS else None


def outage_notices(facts: Facts, outage: LeaderGap) -> Changes:
    """Yield a notice for each cluster-wide channel, unless announced restarts or a silence cover the outage."""
    state, now_ns = facts.state, facts.now_ns
    voters = {server.name for server in facts.servers if server.is_voter}
    if 2 * len(voters - restarting_hosts(state, outage.end_ns)) <= len(voters):
        return
    duration = format_duration((outage.end_ns - outage.start_ns) // SECOND * SECOND)
    problem = Condition(OUTAGE, "servers", object_id=str(outage.start_ns)).problem(
        "critical",
        f"The cluster was out for {duration}, because a majority of its servers were down or unreachable",
        "It has a leader again. Check it with `nomadpy doctor`.",
    )
    alert = replace(problem.alert, start_time=outage.start_ns, modify_time=now_ns)
    if silenced_until(alert, values(state.rows(ALERT_SILENCES)), now_ns):
        return
    for channel in select(state.rows(ALERT_CHANNELS), "namespace", ALL_NAMESPACES):
        if channel.type not in WITHOUT_ALERTS:
            notice = Notice(
                channel=channel.key,
                incident=alert.id,
                alerts=(alert,),
                alert_ids=(alert.id,),
                severity=alert.severity,
                time=now_ns,
                end_time=outage.end_ns,
            )
            yield notice.key, notice


def _overlapping(own: LeaderGap, gaps: Iterable[LeaderGap | None]) -> list[LeaderGap]:
    return [gap for gap in gaps if gap and gap.start_ns < own.end_ns and own.start_ns < gap.end_ns]


def _intersection(gaps: Sequence[LeaderGap]) -> LeaderGap:
    return LeaderGap(
        start_ns=max(gap.start_ns for gap in gaps), end_ns=min(gap.end_ns for gap in gaps)
    )
