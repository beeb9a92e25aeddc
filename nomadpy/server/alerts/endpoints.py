"""Alerts.*: list alerts, and manage channels and silences. No response contains a channel's URL."""

import contextlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

import msgspec

from nomadpy.feature_state.alerts import (
    ALERT_CHANNELS,
    ALERT_SILENCES,
    ALERTS,
    AlertChannelSet,
    AlertSilenceSet,
    not_found,
    restart_command,
)
from nomadpy.fsm.commands import Command, RestartDelete
from nomadpy.fsm.conditions import modify_index
from nomadpy.models import calls
from nomadpy.models.cluster.alerts import (
    FAULT,
    KINDS,
    OUTAGE,
    RESTART,
    RUNS_CHANNEL,
    Alert,
    AlertChannel,
    AlertSilence,
    ChannelWrite,
    Delivery,
    SilenceWrite,
    StoredChannel,
    capability_for,
)
from nomadpy.models.cluster.restarts import MAX_GRACE_S
from nomadpy.models.envelope import ALL_NAMESPACES, Answer
from nomadpy.rpc.authorization import namespace_of, require
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import alerts as methods
from nomadpy.runtime.errors import ConflictError, InvalidRequestError
from nomadpy.runtime.units import SECOND
from nomadpy.server.alerts.channel_rules import classify
from nomadpy.server.alerts.messages import sample_notice
from nomadpy.server.alerts.notifier import Notifier
from nomadpy.server.kernel.endpoint_base import Services, commit, done, written
from nomadpy.server.kernel.problems import HOUR, MAX_TEXT, by_urgency, digest
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.workloads.runs.notices import target_of
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import TableSpec, values
from nomadpy.state.schema import RESTARTS

MAX_SILENCE_NS = 8760 * HOUR
_SUBJECT_PREFIXES = ("job/", "host/", "volume/", "image/", "service/", "certificate/", "channel/")


class AlertEndpoints:
    """RPC handlers."""

    def __init__(self, services: Services, notifier: Notifier) -> None:
        self._core = services.core
        self._queries = services.queries
        self._notifier = notifier
        self._busy: set[str] = set()
        services.router.register(methods.LIST, self.alerts)
        services.router.register(methods.CHANNELS, self.channels)
        services.router.register(methods.SILENCES, self.silences)
        services.router.register(methods.SET_CHANNEL, self.set_channel)
        services.router.register(methods.TEST_CHANNEL, self.send_test)
        services.router.register(methods.DELETE_CHANNEL, self.delete_channel)
        services.router.register(methods.SET_SILENCE, self.set_silence)
        services.router.register(methods.DELETE_SILENCE, self.delete_silence)

    async def alerts(self, context: CallContext, request: calls.Read) -> Answer:
        """List the alerts of the namespace and of the cluster, most urgent first."""
        allows = context.principal.rights.allows

        def show(alerts: list[Alert]) -> list[Alert]:
            return [
                alert.for_reader(can_read_logs=allows("namespace:read-logs", alert.namespace))
                for alert in sorted(alerts, key=by_urgency)
            ]

        return await self._list(context, request, (ALERTS,), show)

    async def channels(self, context: CallContext, request: calls.Read) -> Answer:
        """List channels."""
        return await self._list(
            context, request, (ALERT_CHANNELS,), lambda rows: list(map(_without_url, rows))
        )

    async def silences(self, context: CallContext, request: calls.Read) -> Answer:
        """List the silences in effect, with the announced restarts."""

        def read(snapshot: Snapshot) -> list[AlertSilence]:
            restarts = map(AlertSilence.of_restart, values(snapshot.rows(RESTARTS)))
            rows = (*values(snapshot.rows(ALERT_SILENCES)), *restarts)
            return sorted(rows, key=lambda row: (row.namespace, row.id))

        now_ns = self._core.clock.now_ns
        return await self._list(
            context,
            request,
            (ALERT_SILENCES, RESTARTS),
            lambda rows: [row for row in rows if row.end_time > now_ns()],
            read,
        )

    async def set_channel(self, context: CallContext, request: ChannelWrite) -> Answer:
        """Add or replace a channel."""
        spec, namespace, permissions = request.spec, namespace_of(request), context.principal.rights
        channel_type, scheme = classify(spec, restricted=not permissions.management)
        target = spec.url
        if channel_type == RUNS_CHANNEL:
            if namespace == ALL_NAMESPACES:
                raise InvalidRequestError(
                    "a runs channel belongs to its jobs' namespace; specify it, as in -namespace default"
                )
            require(("namespace:read-job",), permissions, namespace)
            target = target_of(spec)
        channel = StoredChannel(
            namespace=namespace,
            name=spec.name,
            type=channel_type,
            scheme=scheme,
            min_severity=spec.min_severity,
            restricted=not permissions.management,
            sealed=self._notifier.encrypt((namespace, spec.name), target),
            hidden_kinds=tuple(
                kind
                for kind, needed in KINDS.items()
                if needed.startswith("namespace:") and not permissions.allows(needed, namespace)
            ),
        )
        if channel.restricted:
            can_read_logs = permissions.allows("namespace:read-logs", namespace)
            channel = msgspec.structs.replace(channel, can_read_logs=can_read_logs)
        if channel_type == "apprise":
            with self._exclusive(namespace):
                if error := await self._notifier.send(
                    channel, Delivery(action="validate", url=spec.url)
                ):
                    raise InvalidRequestError(error)
        response = await commit(
            self._core,
            AlertChannelSet(key=channel.key, channel=channel),
            request.options,
            (ALERT_CHANNELS.name, *channel.key),
        )
        stored = self._core.snapshot().rows(ALERT_CHANNELS).get(channel.key)
        return written(_without_url(stored or channel), response.index)

    async def send_test(self, _: CallContext, request: calls.Write) -> Answer:
        """Send a message now, and report whether it was accepted."""
        key = (namespace_of(request), request.id)
        if (channel := self._core.snapshot().rows(ALERT_CHANNELS).get(key)) is None:
            raise not_found("channel", key)
        with self._exclusive(channel.namespace):
            if error := await self._notifier.deliver(
                channel, [sample_notice(channel, self._core.clock.now_ns())]
            ):
                raise InvalidRequestError(
                    f"delivery from server {self._core.settings.name} failed: {error}"
                )
        return done()

    async def delete_channel(self, _: CallContext, request: calls.Write) -> Answer:
        """Delete a channel."""
        key = (namespace_of(request), request.id)
        return await commit(
            self._core, AlertChannelSet(key=key), request.options, (ALERT_CHANNELS.name, *key)
        )

    async def set_silence(self, _: CallContext, request: SilenceWrite) -> Answer:
        """Add a silence, or replace the one with the same subject and kind."""
        spec, namespace = request.spec, namespace_of(request)
        if not spec.subject.startswith(_SUBJECT_PREFIXES) and spec.subject not in (
            "*",
            "servers",
            "snapshots",
        ):
            raise InvalidRequestError(
                "specify the subject as `nomadpy alerts` shows it, such as job/web or host/db1, or * for all"
            )
        if "*" in spec.subject[:-1]:
            raise InvalidRequestError("a subject can have * only at its end")
        if namespace != ALL_NAMESPACES and spec.subject.startswith(
            ("host/", "servers", "snapshots")
        ):
            raise InvalidRequestError(
                "this subject belongs to the whole cluster; use the namespace *, with an operator's token"
            )
        if spec.kind == RESTART:
            is_one_host = spec.subject.startswith("host/") and "*" not in spec.subject
            if not is_one_host or spec.duration > MAX_GRACE_S * SECOND:
                raise InvalidRequestError(
                    "a restart applies to one host, such as host/db1, for at most 1h"
                )
        elif spec.kind == FAULT:
            is_one_job = spec.subject.startswith("job/") and "*" not in spec.subject + namespace
            if not is_one_job or spec.duration > MAX_GRACE_S * SECOND:
                raise InvalidRequestError(
                    "expected failures apply to one job in one namespace, such as job/web, for at most 1h"
                )
        elif spec.kind not in ("", OUTAGE, *KINDS):
            raise InvalidRequestError(f"the kind must be one of {', '.join(sorted(KINDS))}")
        if not 0 < spec.duration <= MAX_SILENCE_NS:
            raise InvalidRequestError("the duration must be positive and at most 8760h (one year)")
        if max(len(spec.subject), len(spec.comment)) > MAX_TEXT:
            raise InvalidRequestError(
                f"the subject and the comment are limited to {MAX_TEXT} characters"
            )
        now_ns = self._core.clock.now_ns()
        silence = AlertSilence(
            id=digest(namespace, spec.kind, spec.subject)[:8],
            namespace=namespace,
            subject=spec.subject,
            kind=spec.kind,
            comment=spec.comment,
            start_time=now_ns,
            end_time=now_ns + spec.duration,
        )
        command: Command = AlertSilenceSet(key=(namespace, silence.id), silence=silence)
        if spec.kind == RESTART:
            command = restart_command(self._core.snapshot(), silence.as_restart())
        options = request.options
        if options.cas is not None:
            options = msgspec.structs.replace(
                options, cas=self._index_without(silence, options.cas)
            )
        response = await commit(self._core, command, options, (ALERT_SILENCES.name,))
        return written(silence, response.index)

    def _index_without(self, silence: AlertSilence, cas: int) -> int:
        """Return the table's index if no such silence is in effect. Silences have no versions, so the condition covers the table."""
        if cas or silence.kind == RESTART:
            raise InvalidRequestError("cas must be 0 for a silence, and does not apply to restarts")
        snapshot = self._core.snapshot()
        existing = snapshot.rows(ALERT_SILENCES).get((silence.namespace, silence.id))
        if existing and existing.end_time > self._core.clock.now_ns():
            raise ConflictError(
                f'"{silence.subject}" is already silenced; end that silence first',
                subcode="stale-index",
            )
        return snapshot.table_index(ALERT_SILENCES.name)

    async def delete_silence(self, _: CallContext, request: calls.Write) -> Answer:
        """End a silence or an announced restart."""
        namespace = namespace_of(request)
        command: Command = AlertSilenceSet(key=(namespace, request.id))
        if namespace == ALL_NAMESPACES and self._core.snapshot().rows(RESTARTS).get(request.id):
            command = RestartDelete(id=request.id)
        return await commit(self._core, command, request.options)

    async def _list(
        self,
        context: CallContext,
        request: calls.Read,
        tables: Sequence[TableSpec[Any, Any]],
        show: Callable[[list[Any]], Sequence[object]],
        rows_of: Callable[[Snapshot], Iterable[Any]] | None = None,
    ) -> Answer:
        """rows_of: by default, the rows of the first table."""
        names = [table.name for table in tables]
        permissions, requested = context.principal.rights, namespace_of(request)

        def is_visible(row: Any) -> bool:
            namespace = "" if row.namespace == ALL_NAMESPACES else row.namespace
            needed = "namespace:read-job" if namespace else "operator:read"
            if tables[0] is ALERTS:
                needed = capability_for(row.kind, namespace)
            return (
                not namespace or requested in (ALL_NAMESPACES, namespace)
            ) and permissions.allows(needed, namespace)

        def read(snapshot: Snapshot) -> Found:
            rows = rows_of(snapshot) if rows_of else values(snapshot.rows(tables[0]))
            visible = list(filter(is_visible, rows))
            return Found(index=snapshot.table_index(*names), value=show(visible))

        return await self._queries.answer(
            request.options, [("table", name) for name in names], read
        )

    @contextlib.contextmanager
    def _exclusive(self, namespace: str) -> Iterator[None]:
        """Keep one namespace's requests from piling up in front of the workers."""
        if namespace in self._busy:
            raise ConflictError("another channel in this namespace is being checked; try again")
        self._busy.add(namespace)
        try:
            yield
        finally:
            self._busy.discard(namespace)


def _without_url(channel: StoredChannel) -> AlertChannel:
    fields = {name: getattr(channel, name) for name in AlertChannel.__struct_fields__}
    return msgspec.structs.replace(AlertChannel(**fields), modify_index=modify_index(channel))
