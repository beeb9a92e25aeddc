"""Event.Stream: stream events from a given index until the subscriber disconnects.

A server that lacks the earliest events, because it restarted, proxies the subscriber to one
that has them.
"""

import asyncio
from typing import NamedTuple

import msgspec

from nomadpy.acl.permissions import Rights
from nomadpy.acl.principal import Principal
from nomadpy.models.calls import EventsRead
from nomadpy.models.network.secret_tags import SECRET_TAGS_FORMAT
from nomadpy.models.nodes.node import Node
from nomadpy.rpc.authorization import NoObjects, of_topics
from nomadpy.rpc.caller import Stream
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.frames import WINDOW
from nomadpy.rpc.methods import events
from nomadpy.runtime import logs
from nomadpy.runtime.errors import (
    EventsGoneError,
    NomadError,
    PermissionDeniedError,
    UnsupportedError,
)
from nomadpy.server.access.identity.authenticate import Authenticator
from nomadpy.server.cluster.events.from_changes import PendingEvent
from nomadpy.server.cluster.events.stream import EventStream, Position, View
from nomadpy.server.cluster.events.view import is_partial, view_of
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.reads.job_secrets import SECRET_TOPICS, SecretsView
from nomadpy.server.kernel.reads.visibility import visible_node

log = logs.get(__name__)

HEARTBEAT_S = 30.0
HEARTBEAT = b"{}\n"
OTHER_SERVER_S = 2.0
"""How long to wait for another server to report whether it has the requested events."""


class _Start(NamedTuple):
    """A subscriber's starting position, and the `resets` and `rights_changed` counters that it has
    seen.
    """

    at: Position
    resets: int
    rights: int


class Events:
    """The RPC handler."""

    def __init__(
        self, services: Services, stream: EventStream, authenticator: Authenticator
    ) -> None:
        self._core = services.core
        self._queries = services.queries
        self._router = services.router
        self._members = services.members
        self._stream = stream
        self._authenticator = authenticator
        services.router.register_stream(events.STREAM, self.stream)

    async def stream(self, context: CallContext, request: EventsRead, stream: Stream) -> None:
        """Raises EventsGoneError when the reader is too slow, or the state was replaced by a snapshot."""
        event_stream = self._stream
        if not event_stream.enabled:
            raise UnsupportedError(
                "the event stream is disabled on this server (enable_event_broker = false)"
            )
        acl_index = event_stream.rights_changed
        principal, view = await self._admit(context.principal, request)
        if not event_stream.has_all_from(request.index):
            if request.whole:
                raise EventsGoneError(
                    f"events up to index {event_stream.gone} are no longer available on this server"
                )
            if request.index > event_stream.replaced and await self._try_proxy(request, stream):
                return
        # The buffer can change during any await, so fix the position before sending the first line.
        start = _Start(event_stream.begin(request.index), event_stream.resets, acl_index)
        first = HEARTBEAT
        if not event_stream.has_all_from(request.index):
            until = max(event_stream.gone, event_stream.replaced)
            first += b'{"Index":%d,"Events":[],"MissedUntil":%d}\n' % (until, until)
        await stream.send(first)
        await self._follow(principal, view, request, stream, start)

    async def _admit(self, principal: Principal, request: EventsRead) -> tuple[Principal, View]:
        """Return the caller and its view. Raises PermissionDeniedError, but only after reading the latest state."""
        try:
            return principal, self._view(principal.rights, request)
        except PermissionDeniedError:
            await self._queries.consistent()
        principal = self._authenticator.look_up(request.options.token) or principal
        return principal, self._view(principal.rights, request)

    def _view(self, permissions: Rights, request: EventsRead) -> View:
        restricted = self._core.settings.restrict_service_lookups
        view = view_of(permissions, request, restrict_services=restricted)

        def redact(pending: PendingEvent, body: bytes) -> bytes:
            if pending.topic == "Service" and self._core.log_format() < SECRET_TAGS_FORMAT:
                return body
            if pending.topic in SECRET_TOPICS:
                secrets = SecretsView(permissions)
                is_hidden = secrets.hides(pending.namespace)
                return secrets.event(pending.topic, body) if is_hidden else body
            if pending.topic != "Node":
                return body
            event = msgspec.json.decode(body)
            node = msgspec.convert(event["Payload"]["Node"], Node)
            event["Payload"]["Node"] = visible_node(permissions, self._core.snapshot(), node)
            return msgspec.json.encode(event)

        return view if permissions.management else msgspec.structs.replace(view, redact=redact)

    async def _follow(
        self, principal: Principal, view: View, request: EventsRead, stream: Stream, start: _Start
    ) -> None:
        event_stream = self._stream
        at, resets, checked = start
        loop = asyncio.get_running_loop()
        heartbeat_s = loop.time() + HEARTBEAT_S
        while True:
            if event_stream.resets != resets:
                resumed = msgspec.structs.replace(request, index=at.entry)
                if (
                    event_stream.replaced >= at.entry
                    or at.begun
                    or not await self._try_proxy(resumed, stream)
                ):
                    raise self._restart_error(at.entry)
                return
            if event_stream.rights_changed != checked:
                checked = event_stream.rights_changed
                view = self._view_now(principal, request, view)
            chunk = event_stream.take(view, at)
            at = chunk.after
            if chunk.data:
                for offset in range(0, len(chunk.data), WINDOW):
                    await stream.send(chunk.data[offset : offset + WINDOW])
                heartbeat_s = loop.time() + HEARTBEAT_S
            if not chunk.last:
                # Sending does not yield while the buffer has space.
                await asyncio.sleep(0)
            elif not chunk.data and not await self._changed(heartbeat_s):
                await stream.send(HEARTBEAT)
                heartbeat_s = loop.time() + HEARTBEAT_S

    async def _changed(self, deadline_s: float) -> bool:
        """Whether anything changed before the deadline, by the event loop's clock."""
        try:
            async with asyncio.timeout_at(deadline_s):
                await self._stream.changed()
        except TimeoutError:
            return False
        return True

    def _view_now(self, principal: Principal, request: EventsRead, view: View) -> View:
        """Return the view after a permission change. Raises PermissionDeniedError if it would be
        narrower.
        """
        if principal.kind == "open":
            return view
        now = self._authenticator.look_up(request.options.token)
        if now is None:
            raise PermissionDeniedError
        permissions = now.rights
        if permissions is principal.rights:
            return view
        of_topics((), permissions, request, NoObjects())
        if is_partial(request) and not permissions.management:
            raise PermissionDeniedError("this token's permissions have changed; subscribe again")
        return self._view(permissions, request)

    def _restart_error(self, index: int) -> EventsGoneError:
        event_stream = self._stream
        if event_stream.replaced >= index:
            return EventsGoneError(
                f"the state was restored from a snapshot at index {event_stream.replaced}; reload it, "
                f"then resume with index={event_stream.replaced + 1}"
            )
        return EventsGoneError(
            f"this server skipped events up to index {event_stream.gone}; resume with index={index} on "
            "another server"
        )

    # -- other servers ------------------------------------------------------------------------------------

    async def _try_proxy(self, request: EventsRead, stream: Stream) -> bool:
        """Try to proxy the stream to another server. Return whether one had the events and served
        it to the end.
        """
        forwarded = msgspec.structs.replace(request, whole=True)
        for address in self._members.other_addresses():
            responded = False
            try:
                async with (
                    asyncio.timeout(OTHER_SERVER_S) as limit,
                    self._router.open_at(address, events.STREAM, forwarded) as remote,
                ):
                    chunk = await remote.receive()
                    limit.reschedule(None)
                    responded = True
                    while chunk is not None:
                        await stream.send(chunk)
                        chunk = await remote.receive()
                    return True
            except (NomadError, TimeoutError) as error:
                if responded:
                    raise
                log.debug(
                    "events are not available on the other server", server=address, error=str(error)
                )
        return False
