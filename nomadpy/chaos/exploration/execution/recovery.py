"""Find out whether the application works again after a failure, including its workers."""

import asyncio
import functools

from nomadpy.api_client.errors import CliError
from nomadpy.chaos.exploration.attempts import Attempt, Recording
from nomadpy.chaos.exploration.calls import markers_of
from nomadpy.chaos.exploration.execution.sender import QUIET_S, Sender
from nomadpy.faults.relay.messages import MAX_WATCHED
from nomadpy.runtime.clock import SystemClock

_STEADY = 3
_MAX_REATTACHMENTS = 10
_MAX_BACKLOG = MAX_WATCHED // 8
"""After this many requests, a check waits for the workers, so that the exploration cannot outrun them."""
_CLOCK = SystemClock()


class Recovery:
    """The time in which a worker is working through earlier requests does not count against it."""

    def __init__(self, sender: Sender) -> None:
        self._sender = sender
        self._relays = sender.relays
        self._caught_up: dict[str, int] = {}
        self._deadline_s = 0.0

    async def find_stuck(
        self,
        recording: Recording,
        attempt: Attempt,
        patience_s: float,
        *,
        with_workers: bool,
        is_strict: bool = False,
    ) -> str | None:
        """Send the request until it works again, which also refills connection pools. Raises CliError.

        Return the service at which it still stops after `patience_s`, "" if that is unknown, or None if it works.
        is_strict: whether it must succeed several times in a row even if it has not failed.
        """
        self._sender.select(recording)
        self._deadline_s = _CLOCK.monotonic() + patience_s
        backlog = self._sender.sent - self._caught_up.get(recording.name, 0)
        with_workers = with_workers or backlog > _MAX_BACKLOG
        needed = _STEADY if is_strict else 1
        reattachments = 0
        while needed:
            stuck = await self._stuck_service(recording, attempt, with_workers=with_workers)
            if stuck is None and self._relays.is_complete:
                needed -= 1
                continue
            if not self._relays.is_complete:
                self._deadline_s = _CLOCK.monotonic() + patience_s + self._sender.timeout_s
                if (reattachments := reattachments + 1) > _MAX_REATTACHMENTS:
                    raise CliError("The relays keep ending. Check the agents' logs.")
            elif stuck is not None and _CLOCK.monotonic() > self._deadline_s:
                return stuck
            needed = _STEADY
            await asyncio.sleep(QUIET_S)
            # A replacement allocation has no relay yet.
            await self._relays.reattach()
        return None

    async def _stuck_service(
        self, recording: Recording, attempt: Attempt, *, with_workers: bool
    ) -> str | None:
        sender = self._sender
        workers = [step.call.caller for step in recording.steps if step.is_late and with_workers]
        earlier_ids = list(sender.recent_ids) if workers else []
        request_id = next(sender.ids)
        await self._relays.begin(markers_of(request_id), watched=map(markers_of, earlier_ids))
        if await sender.send(recording.request, attempt, request_id, sender.wait_s(recording)):
            made = {step.call for step in sender.steps()}
            missing = (step.call.caller for step in recording.steps if step.call not in made)
            return next(missing, recording.request.entry)
        if not workers:
            return None
        while self._idle(workers):
            started_s = _CLOCK.monotonic()
            has_moved = functools.partial(self._has_moved, workers, self._progress())
            if not await self._relays.wait_for(has_moved, sender.wait_s(recording)):
                return self._idle(workers)[0]
            self._deadline_s += _CLOCK.monotonic() - started_s
        await sender.await_quiet(QUIET_S, sender.timeout_s)
        self._caught_up[recording.name] = sender.sent
        return None

    def _idle(self, workers: list[str]) -> list[str]:
        """Return the workers that have made no call for the latest request."""
        busy = {step.call.caller for step in self._sender.steps()}
        return [worker for worker in workers if worker not in busy]

    def _progress(self) -> int:
        """Count the kinds of call for each earlier request, so that retrying one job forever is no progress."""
        sightings = self._relays.sightings.values()
        return len({(s.call, s.exchange.watched) for s in sightings if s.exchange.watched})

    def _has_moved(self, workers: list[str], progress: int) -> bool:
        return not self._idle(workers) or self._progress() > progress
