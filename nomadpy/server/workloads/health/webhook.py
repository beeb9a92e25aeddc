"""Deliver queued health changes to the operator's webhook, in order and at least once.

An event is queued by the same log entry that records the change, and removed only after the receiver has accepted it. A new
leader therefore resumes with the same events and IDs. The URL and headers may hold secrets, so they are never logged.
"""

import asyncio
import itertools

import msgspec

from nomadpy.fsm.commands import HealthNotificationsDelivered
from nomadpy.models.jobs.health import HealthNotification
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import doubled
from nomadpy.runtime.errors import NomadError, ProviderError
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.kernel.settings import WebhookSettings
from nomadpy.server.kernel.web import Web
from nomadpy.state import schema
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.table import values

log = logs.get(__name__)

EVENT_ID_HEADER = "Idempotency-Key"
BATCH = 50
"""The number of events delivered per log entry, which is also the most that a leader change repeats."""
FIRST_RETRY_S = 1.0
MAX_RETRY_S = 60.0


class HealthWebhook(Duty):
    """Sends one POST per event, and retries with backoff until it gets a 2xx response."""

    name = "health-webhook"
    is_external = True
    tables = (schema.HEALTH_WEBHOOK.name,)

    def __init__(self, core: Core, settings: WebhookSettings, web: Web) -> None:
        self._core = core
        self._settings = settings
        self._web = web
        self._wake = asyncio.Event()

    def changed(self, changes: ChangeSet) -> None:
        """Wake up for new events, and warn when the backlog overflows."""
        for change in changes.changes:
            if change.table == schema.HEALTH_WEBHOOK.name:
                self._wake.set()
                dropped = change.after.dropped - (change.before.dropped if change.before else 0)
                if dropped:
                    log.warning("health webhook backlog is full", dropped=dropped)

    async def run(self) -> None:
        """Deliver until canceled."""
        retry_s = FIRST_RETRY_S
        while True:
            self._wake.clear()
            batch = self._oldest()
            if not batch:
                await self._wake.wait()
                continue
            try:
                await self._deliver(batch)
            except NomadError as error:
                if self._oldest()[:1] != batch[:1]:
                    retry_s = FIRST_RETRY_S
                log.warning("health webhook failed", error=error.message, retry_s=retry_s)
                await asyncio.sleep(retry_s)
                retry_s = doubled(retry_s, MAX_RETRY_S)
            else:
                retry_s = FIRST_RETRY_S

    def _oldest(self) -> list[HealthNotification]:
        queue = values(self._core.snapshot().rows(schema.HEALTH_NOTIFICATIONS))
        return list(itertools.islice(queue, BATCH))

    @counted
    async def _deliver(self, batch: list[HealthNotification]) -> None:
        last_delivered, failure = 0, ""
        for event in batch:
            if failure := await self._post(event):
                self._core.metrics.count("nomad.nomad.health_webhook.failures")
                break
            self._core.metrics.count("nomad.nomad.health_webhook.delivered")
            last_delivered = event.sequence
        if last_delivered:
            await self._core.propose(HealthNotificationsDelivered(through=last_delivered))
        if failure:
            raise ProviderError(failure)

    async def _post(self, event: HealthNotification) -> str:
        """Send one event. Returns why it was not accepted, or "" if it was."""
        settings = self._settings
        try:
            reply = await self._web(
                settings.url,
                ca_pem=settings.ca_pem,
                json=msgspec.json.encode(event),
                headers={**settings.headers, EVENT_ID_HEADER: event.id},
                peer="the health webhook ",
            )
        except ProviderError as error:
            return f"the request failed: {_without_secrets(error.__cause__)}"
        return "" if 200 <= reply.status < 300 else f"the receiver returned status {reply.status}"


def _without_secrets(cause: BaseException | None) -> str:
    """Describe a failed request. The HTTP library's own messages can quote the URL or a header."""
    if isinstance(cause, TimeoutError):
        return "timed out"
    if isinstance(cause, OSError) and isinstance(cause.errno, int) and cause.strerror:
        return cause.strerror
    return "no valid response" if cause is None else type(cause).__name__
