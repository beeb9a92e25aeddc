"""The leader loop that runs the checks, and stores the alerts and notices that follow from them."""

import asyncio
import functools
from collections.abc import Callable, Mapping
from typing import Any

from nomadpy.feature_state.alerts import (
    ALERT_CHANNELS,
    ALERT_SILENCES,
    ALERTS,
    AlertNoticesUpdate,
    AlertsUpdate,
)
from nomadpy.feature_state.web_certificates import WEB_CERTIFICATES
from nomadpy.models.cluster.alerts import Alert
from nomadpy.models.cluster.machines import HostCopy
from nomadpy.models.cluster.restarts import SETTLE_S
from nomadpy.models.images import ImageKey
from nomadpy.models.nodes.volume_usage import used_bytes
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.server.alerts import dependency_checks, host_checks, job_checks, request_checks
from nomadpy.server.alerts.error_onsets import ErrorOnsets
from nomadpy.server.alerts.grace import without_expected
from nomadpy.server.alerts.host_poller import HostPoller
from nomadpy.server.alerts.notices import notice_changes
from nomadpy.server.alerts.outages import LeaderContact, outage_notices, unreported_outage
from nomadpy.server.alerts.request_poller import RequestPoller
from nomadpy.server.alerts.tracker import Tracker
from nomadpy.server.cluster.operator_api.cluster_status import merge_backups
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.kernel.long_work import RunBlocking
from nomadpy.server.kernel.problems import Check, Facts, Problem, ServerState, Unknown
from nomadpy.server.observability.requests.releases import release_marks
from nomadpy.server.storage.growth import Growth
from nomadpy.server.storage.host_volumes.databases import database_of
from nomadpy.server.workloads.deployments.watcher import DeploymentWatcher
from nomadpy.state import schema
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.table import TableSpec, values
from nomadpy.state.schema import RESTARTS
from nomadpy.state.tables.trust import is_revoked

log = logs.get(__name__)

INTERVAL_S = 5.0
RECHECK_S = 30.0
STALLED_S = 60.0
CHANGES_PER_ENTRY = 100
MAX_INLINE_ROWS = 500
"""Larger tables are checked off the event loop."""


CHECKS: dict[Check, TableSpec[Any, Any] | None] = {
    host_checks.lost_nodes: schema.NODES,
    host_checks.lost_servers: None,
    host_checks.copies: None,
    dependency_checks.dependencies: None,
    host_checks.hosts: schema.NODES,
    host_checks.tunnels: schema.NODES,
    job_checks.memory: schema.NODES,
    job_checks.health: schema.JOB_HEALTH,
    job_checks.avoided_nodes: schema.ALLOCS,
    job_checks.failovers: schema.SERVICES,
    job_checks.deployments: schema.DEPLOYMENTS,
    job_checks.periodic_runs: schema.PERIODIC_LAUNCHES,
    job_checks.early_deletions: schema.RUN_EARLY_DELETIONS,
    job_checks.certificates: WEB_CERTIFICATES,
    request_checks.ingress_errors: None,
    request_checks.slow_requests: None,
    job_checks.missing_channels: schema.RUN_NOTICES,
    job_checks.health_webhook: None,
    job_checks.channels: ALERT_CHANNELS,
}
"""A check that scans a table runs when that table or the results of pings have changed, and every RECHECK_S. The others run in every round.

Features add their own to `Extensions.alert_checks`.
"""


class AlertMonitor(Duty):
    """Writes nothing while the cluster has no problems. The daemon sets `polls_hosts`, because it serves those checks."""

    name = "alerts"
    waits_for_restore = True
    tables = (ALERT_SILENCES.name, RESTARTS.name)

    def __init__(
        self,
        services: Services,
        image_errors: Mapping[ImageKey, str],
        run_blocking: RunBlocking,
        host_copies: Callable[[], list[HostCopy]] = list,
    ) -> None:
        self.polls_hosts = False
        self._core = services.core
        self._keyring = services.keyring
        self._members = services.members
        self._traffic = services.duties.of(DeploymentWatcher).traffic
        self._image_errors = image_errors
        self._host_copies = host_copies
        self._run_blocking = run_blocking
        self.poller = HostPoller(services)
        self._requests = RequestPoller(services)
        self.contact = LeaderContact()
        self._members.leader_gap = lambda: self.contact.gap
        self._settled_s = float("-inf")
        self._wake = asyncio.Event()
        self.stop()

    def stop(self) -> None:
        """See Duty."""
        self._tracker, self._growth = Tracker(), Growth()
        self._onsets = ErrorOnsets()
        self._results: dict[Check, tuple[object, list[Problem | Unknown]]] = {}
        self._completed_s = float("-inf")

    def changed(self, _: ChangeSet) -> None:
        """Apply a silence immediately."""
        self._wake.set()

    def observe_leader(self) -> None:
        """Note whether this server has a leader. The daemon calls this every second, on followers too."""
        core, gap = self._core, self.contact.gap
        members = self._members.all() if gap and not gap.is_reported else ()
        self.contact.observe(
            core.clock.now_ns(),
            [member.hello.leader_gap for member in members],
            has_leader=core.raft.leader is not None,
        )

    def is_working(self) -> bool:
        """Whether every check ran recently, and the results were stored."""
        return self._core.clock.monotonic() - self._completed_s < STALLED_S

    async def run(self) -> None:
        """See Duty."""
        async with asyncio.TaskGroup() as group:
            if self.polls_hosts:
                group.create_task(self.poller.run(), name="host-poller")
            group.create_task(self._requests.run(), name="request-poller")
            while True:
                await wait_at_most(self._wake, INTERVAL_S)
                self._wake.clear()
                try:
                    await self._round()
                except NomadError as error:
                    log.warning("failed to record alerts", error=error.message)

    @counted
    async def _round(self) -> None:
        facts = self._with_error_onsets(self._facts())
        results: list[Problem | Unknown] = []
        is_complete = True
        self._poll_suspects(facts)
        stored = {alert.id: alert for alert in values(facts.state.rows(ALERTS))}
        for check, table in (CHECKS | self._core.extensions.alert_checks).items():
            try:
                results += await self._run_check(check, table, facts)
            except Exception:
                # A bug in one check must neither stop the others nor resolve its alerts.
                log.exception("alert check failed", check=check.__name__)
                results += map(Unknown, stored)
                is_complete = False
        silences = list(values(facts.state.rows(ALERT_SILENCES)))
        await self._report_outage(facts)
        after_outage = self._core.clock.monotonic() < self._settled_s
        explained = dependency_checks.with_host_causes(results, facts)
        unexpected = without_expected(explained, facts, after_outage=after_outage)
        await self._store(stored, self._tracker.update(stored, unexpected, silences, facts.now_ns))
        await self._queue_notices(facts.now_ns)
        if is_complete:
            self._completed_s = self._core.clock.monotonic()

    def _with_error_onsets(self, facts: Facts) -> Facts:
        now_s = self._core.clock.monotonic()
        onsets_ns = self._onsets.update(
            [(traffic.namespace, traffic.service) for traffic in facts.failing_traffic],
            request_checks.error_alert_starts_ns(facts),
            lambda key: self._traffic.total(key, now_s=now_s).ingress,
            facts.now_ns,
        )
        return facts._replace(error_onsets_ns=onsets_ns)

    def _poll_suspects(self, facts: Facts) -> None:
        now_s = self._core.clock.monotonic()
        slow = self._traffic.slower_than(request_checks.SUSPECT_LATENCY_MS, now_s=now_s)
        self._requests.include([*slow, *request_checks.suspects(facts)])

    async def _report_outage(self, facts: Facts) -> None:
        if (own := self.contact.gap) is None or own.is_reported:
            return
        gaps = {member.hello.id: member.hello.leader_gap for member in self._members.all()}
        voters = [gaps.get(peer.id) for peer, is_voter in self._core.raft.peers() if is_voter]
        if outage := unreported_outage(own, voters):
            if changes := list(outage_notices(facts, outage)):
                await self._core.propose(AlertNoticesUpdate(changes=changes))
            self.contact.mark_reported()
            self._settled_s = self._core.clock.monotonic() + SETTLE_S
            duration_s = round((outage.end_ns - outage.start_ns) / 1e9)
            log.warning("the cluster has recovered from an outage", duration_s=duration_s)

    async def _run_check(
        self, check: Check, table: TableSpec[Any, Any] | None, facts: Facts
    ) -> list[Problem | Unknown]:
        if table is None:
            return list(check(facts))
        version = (
            facts.state.table_index(table.name),
            self._core.clock.monotonic() // RECHECK_S,
            host_checks.hosts_with_lost_pings(facts),
        )
        if check not in self._results or self._results[check][0] != version:
            work = functools.partial(_relevant_results, check, facts)
            is_large = len(facts.state.rows(table)) > MAX_INLINE_ROWS
            self._results[check] = version, (await self._run_blocking(work) if is_large else work())
        return self._results[check][1]

    async def _store(self, stored: Mapping[str, Alert], alerts: Mapping[str, Alert]) -> None:
        changes = [
            (key, alerts.get(key))
            for key in {**stored, **alerts}
            if stored.get(key) != alerts.get(key)
        ]
        for start in range(0, len(changes), CHANGES_PER_ENTRY):
            await self._core.propose(
                AlertsUpdate(changes=changes[start : start + CHANGES_PER_ENTRY])
            )

    async def _queue_notices(self, now_ns: int) -> None:
        changes = list(notice_changes(self._core.snapshot(), now_ns))
        for start in range(0, len(changes), CHANGES_PER_ENTRY):
            await self._core.propose(
                AlertNoticesUpdate(changes=changes[start : start + CHANGES_PER_ENTRY])
            )
        if dropped := sum(notice is None for _, notice in changes):
            log.warning("dropped undelivered messages about resolved alerts", dropped=dropped)

    def _facts(self) -> Facts:
        core, members = self._core, self._members.all()
        now_s, snapshots = core.clock.monotonic(), core.settings.snapshots
        if now_s >= self._growth.due_s:
            self._growth.sample(self._usage(), now_s)
        votes = {peer.name: is_voter for peer, is_voter in core.raft.peers()}
        alive = {member.hello.name for member in members if member.status == "alive"}
        failed = [
            member.hello.name
            for member in members
            if member.status == "failed"
            and member.hello.id not in core.raft.removed
            and not is_revoked(core.snapshot(), member.hello.id)
        ]
        backups = merge_backups(
            backup
            for member in members
            if member.status == "alive"
            for backup in member.hello.backups
        )
        if snapshots:
            # Servers may have different local directories, and only the leader's is in use.
            own = {backup.destination for backup in self._members.backups()}
            backups = [backup for backup in backups if backup.destination in own]
        return Facts(
            state=core.snapshot(),
            now_ns=core.clock.now_ns(),
            servers=[
                ServerState(name, name in alive, votes.get(name, False), name in votes)
                for name in sorted({*votes, *failed})
            ],
            hosts=self.poller.hosts,
            growth=self._growth.rates,
            snapshots=backups,
            snapshot_interval_s=snapshots.interval_s if snapshots else 0,
            failing_traffic=self._traffic.with_errors(now_s=now_s),
            image_errors=dict(self._image_errors),
            database_of=functools.partial(database_of, self._keyring),
            host_copies=self._host_copies(),
            requests=self._requests.figures,
            releases_of=functools.partial(release_marks, self._keyring),
            dependency_reports={
                member.hello.name: member.hello.failing_dependencies
                for member in members
                if member.status == "alive" and member.hello.failing_dependencies
            },
        )

    def _usage(self) -> dict[tuple[str, str], int]:
        state, hosts = self._core.snapshot(), self.poller.hosts
        disks = {
            (name, disk.path): disk.used_bytes
            for name, host in hosts.items()
            for disk in host.report.disks
        }
        return disks | {
            (volume.namespace, volume.id): used_bytes(state.node(volume.node_id), volume.id)
            for volume in state.host_volumes()
        }


def _relevant_results(check: Check, facts: Facts) -> list[Problem | Unknown]:
    stored = facts.state.rows(ALERTS)
    return [
        result
        for result in check(facts)
        if isinstance(result, Problem) or stored.get(result.alert_id)
    ]
