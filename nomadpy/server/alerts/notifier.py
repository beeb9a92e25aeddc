"""Deliver pending notices and heartbeats, at least once. Each channel has its own task, so a slow one delays no other."""

import asyncio
import contextlib
import functools
import itertools
from collections.abc import Callable, Sequence
from typing import Protocol

from msgspec.structs import replace

from nomadpy.feature_state.alerts import (
    ALERT_CHANNELS,
    ALERT_NOTICES,
    ALERTS,
    AlertChannelSet,
    AlertDelivery,
    RunNoticesSent,
    channel_of,
)
from nomadpy.models.access.variable import Sealed
from nomadpy.models.cluster.alerts import (
    RUNS_CHANNEL,
    Delivery,
    Notice,
    ScopedName,
    StoredChannel,
)
from nomadpy.models.cluster.settings import StoredSetting
from nomadpy.models.jobs.run import Run
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import doubled
from nomadpy.runtime.errors import NomadError
from nomadpy.server.alerts.channel_rules import reach_of
from nomadpy.server.alerts.messages import delivery_for
from nomadpy.server.cluster.cluster_settings.store import SettingsStore
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.workloads.runs.notices import result_notice, sample_notice
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.table import select, values
from nomadpy.state.schema import RUN_NOTICES, RUNS
from nomadpy.state.tables import restore_mode, run_notices

log = logs.get(__name__)

PAUSE_S = 1.0
"""Between messages, because chat services allow about one per second."""
FIRST_RETRY_S = 5.0
MAX_RETRY_S = 120.0
RESULTS_AT_ONCE = 100
"""The number of run results sent per log entry, which is also the most that a leader change repeats."""
MAX_SENDERS = 25
"""How many results a channel gets at a time."""
_ALL_SENDERS = 200
"""Busy channels divide this many senders, which leaves the notification process room for channels that become busy."""
_SENDERS_AFTER_FAILURE = 4
REPEAT_S = 60.0
"""The interval of heartbeats, and of repeating alerts to Alertmanager."""


class Sender(Protocol):
    """Makes outbound connections. Only the daemon has one, so a simulation of a real cluster's snapshot notifies nobody."""

    async def send(self, delivery: Delivery) -> str:
        """Return why the delivery failed, without secrets, or ""."""
        ...

    async def close(self) -> None:
        """Release idle resources."""
        ...


class Notifier(Duty):
    """Idle while the cluster has no channels."""

    name = "alert-notifier"
    is_external = True
    tables = (ALERT_CHANNELS.name,)

    def __init__(self, services: Services, is_monitoring: Callable[[], bool]) -> None:
        self.sender: Sender | None = None
        self._core = services.core
        self._members = services.members
        self._secrets = SettingsStore(services.core, services.keyring)
        self._is_monitoring = is_monitoring
        self._wake = asyncio.Event()

    def changed(self, _: ChangeSet) -> None:
        """See Duty."""
        self._wake.set()

    async def run(self) -> None:
        """Keep a task running for each channel. A replaced channel starts over, without its backoff."""
        tasks: dict[ScopedName, tuple[Sealed, asyncio.Task[None]]] = {}
        try:
            async with asyncio.TaskGroup() as group:
                while True:
                    self._wake.clear()
                    urls = {
                        row.key: row.sealed
                        for row in values(self._core.snapshot().rows(ALERT_CHANNELS))
                    }
                    for key in [key for key in tasks if tasks[key][0] != urls.get(key)]:
                        tasks.pop(key)[1].cancel()
                    for key, sealed in urls.items():
                        if key not in tasks:
                            tasks[key] = (
                                sealed,
                                group.create_task(self._serve(key), name="alert-channel"),
                            )
                    await self._wake.wait()
        finally:
            if self.sender:
                await self.sender.close()

    def encrypt(self, key: ScopedName, url: str) -> Sealed:
        """Encrypt a channel's URL with the active root key."""
        return self._secrets.encrypt(_secret_name(key), url)

    async def send(self, channel: StoredChannel, delivery: Delivery) -> str:
        """Send a request within the channel's limits. Returns an error or ""."""
        if restore_mode.is_isolated(self._core.snapshot()):
            return restore_mode.notice(self._core.snapshot())
        if self.sender is None:
            return "this server cannot send notifications"
        if channel.restricted:
            servers = [
                address
                for member in self._members.all()
                for address in (member.hello.rpc, member.hello.http)
            ]
            delivery = replace(
                delivery, reach=reach_of(self._core.snapshot(), channel.namespace, servers)
            )
        return await self.sender.send(delivery)

    @counted
    async def deliver(self, channel: StoredChannel, notices: Sequence[Notice]) -> str:
        """Send notices and record the outcome. Returns the channel's error or "". Raises NomadError without a quorum."""
        core = self._core
        # A deposed leader must neither repeat its successor's messages nor claim that the cluster is up.
        await core.raft.read_index()
        metadata = core.snapshot().cluster_metadata()
        cluster = f"{core.settings.region}/{metadata.cluster_id[:8] if metadata else ''}"

        def build(url: str) -> Delivery:
            if channel.type == RUNS_CHANNEL:
                return sample_notice(url, core.clock.now_ns())
            return delivery_for(channel.type, url, notices, cluster, core.clock.now_ns())

        error = await self._attempt(channel, build)
        revisions = {
            notice.incident: notice.revision
            for notice in notices
            if _is_pending(notice) and not error
        }
        if revisions or error != channel.error or not (error or channel.last_delivery_time):
            await core.propose(AlertDelivery(channel=channel.key, revisions=revisions, error=error))
        return error

    async def _attempt(self, channel: StoredChannel, build: Callable[[str], Delivery]) -> str:
        """Send the request that `build` returns for the channel's URL. Returns an error or ""."""
        try:
            url = self.target(channel)
        except NomadError:
            error = "its URL cannot be decrypted; add the channel again"
        else:
            error = await self.send(channel, build(url))
        self._core.metrics.count(
            f"nomad.nomad.alerts.{'delivery_failures' if error else 'deliveries'}"
        )
        if error:
            log.warning(
                "failed to notify alert channel",
                namespace=channel.namespace,
                channel=channel.name,
                error=error,
            )
        return error

    @counted
    async def _deliver_results(self, channel: StoredChannel, runs: list[Run], senders: int) -> bool:
        """Send results until one fails, and record the outcome. Returns whether any was delivered. Raises NomadError."""
        core = self._core
        await core.raft.read_index()
        unsent = iter(runs)
        delivered: list[str] = []
        errors: dict[str, str] = {}

        async def send_next() -> None:
            while not errors and (run := next(unsent, None)):
                build = functools.partial(result_notice, run=run, now_ns=core.clock.now_ns())
                if error := await self._attempt(channel, build):
                    errors[run.id] = error
                else:
                    delivered.append(run.id)

        async with asyncio.TaskGroup() as group:
            for _ in runs[:senders]:
                group.create_task(send_next(), name="result notices")
        outcomes = [
            RunNoticesSent(channel=channel.key, failed=run_id, error=error)
            for run_id, error in errors.items()
        ]
        first, *rest = outcomes or [RunNoticesSent(channel=channel.key)]
        for outcome in (replace(first, delivered=delivered), *rest):
            await core.propose(outcome)
        return bool(delivered)

    async def _serve_results(self, key: ScopedName) -> None:
        failures = 0
        while channel := channel_of(self._core.snapshot(), key):
            await self._rekey(channel)
            if not (runs := self._next_results(key)):
                await asyncio.sleep(PAUSE_S)
                continue
            try:
                senders = self._senders(failures)
                failures = (
                    0 if await self._deliver_results(channel, runs, senders) else failures + 1
                )
            except NomadError as error:
                log.warning("failed to record the delivery of run results", error=error.message)
                failures += 1
            if failures:
                await asyncio.sleep(doubled(FIRST_RETRY_S, MAX_RETRY_S, failures - 1))

    def _senders(self, failures: int) -> int:
        """Return how many results a channel gets at a time."""
        busy = sum(1 for _ in self._core.snapshot().tables[RUN_NOTICES.name].index_keys("channel"))
        most = _SENDERS_AFTER_FAILURE if failures else MAX_SENDERS
        return max(1, min(most, _ALL_SENDERS // max(busy, 1)))

    def _next_results(self, key: ScopedName) -> list[Run]:
        state = self._core.snapshot()
        notices = itertools.islice(run_notices.pending(state, key), RESULTS_AT_ONCE)
        return [row.run for notice in notices if (row := state.rows(RUNS).get(notice.run_id))]

    async def _serve(self, key: ScopedName) -> None:
        clock, failures, repeat_s = self._core.clock, 0, float("-inf")
        while channel := self._core.snapshot().rows(ALERT_CHANNELS).get(key):
            if channel.type == RUNS_CHANNEL:
                await self._serve_results(key)
                return
            await self._rekey(channel)
            repeats = (
                channel.type in ("heartbeat", "alertmanager")
                and clock.monotonic() >= repeat_s
                and self._is_monitoring()
            )
            notices = self._next_notices(channel, failures, repeats=repeats)
            if notices or repeats:
                try:
                    failures = failures + 1 if await self.deliver(channel, notices) else 0
                except NomadError as error:
                    log.warning("failed to record alert delivery", error=error.message)
                    failures += 1
                if repeats and not failures:
                    repeat_s = clock.monotonic() + REPEAT_S
            await asyncio.sleep(
                doubled(FIRST_RETRY_S, MAX_RETRY_S, failures - 1) if failures else PAUSE_S
            )

    def _next_notices(
        self, channel: StoredChannel, failures: int, *, repeats: bool
    ) -> list[Notice]:
        state = self._core.snapshot()
        notices = select(state.rows(ALERT_NOTICES), "channel", channel.key)
        if channel.type == "alertmanager":
            return [
                notice
                for notice in notices
                if _is_pending(notice)
                or (
                    repeats
                    and (alert := state.rows(ALERTS).get(notice.incident))
                    and not alert.silenced_until
                )
            ]
        pending = sorted(
            filter(_is_pending, notices),
            key=lambda notice: (notice.end_time, notice.severity != "critical", notice.time),
        )
        # Rotate, so that a message that the receiver rejects does not block the rest.
        return [pending[failures % len(pending)]] if pending else []

    async def _rekey(self, channel: StoredChannel) -> None:
        """Move the URL to the active root key, so that a retired one can be deleted. The next round retries a failure."""
        root = self._core.snapshot().active_root_key()
        if root and root.key_id != channel.sealed.key_id:
            with contextlib.suppress(NomadError):
                moved = replace(channel, sealed=self.encrypt(channel.key, self.target(channel)))
                await self._core.propose(
                    AlertChannelSet(key=channel.key, channel=moved, replaces=channel.sealed)
                )

    def target(self, channel: StoredChannel) -> str:
        """Return a channel's URL, decrypted. That of a runs channel is followed by a space and its secret."""
        row = StoredSetting(name=_secret_name(channel.key), value="", sealed=channel.sealed)
        return self._secrets.value(self._core.snapshot(), row)


def _secret_name(key: ScopedName) -> str:
    return f"alerts/{key[0]}/{key[1]}"


def _is_pending(notice: Notice) -> bool:
    return notice.delivered != notice.revision
