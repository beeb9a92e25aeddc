"""Send an exploration's requests, and follow the calls that the relays report for them."""

import asyncio
import functools
import itertools
from collections import deque

from nomadpy.chaos.exploration.attempts import Attempt, Recording
from nomadpy.chaos.exploration.calls import Call, Sighting, Step, follows_delivery, steps_of
from nomadpy.chaos.exploration.execution.preview import Preview
from nomadpy.chaos.exploration.execution.relays import Relays
from nomadpy.chaos.exploration.requests import Request
from nomadpy.chaos.exploration.trials import REPEAT, STAMPEDE, relay_failures
from nomadpy.faults.relay.messages import MAX_WATCHED, Rule
from nomadpy.runtime.clock import SystemClock

TIMEOUT = "timeout"
QUIET_S = 0.1
"""The time that a relay gets to report a call."""

_ID_STRIDE = 1_000_003
"""IDs differ in many digits, because their Base64 forms omit some at each end."""
_MIN_WAIT_S = 2.0
_CLOCK = SystemClock()


class Sender:
    """timeout_s: how long a request or a call may go without a reply. background: the calls that need no request.

    ids: yields a new ID each time. recent_ids: those that were sent last. sent: counts the requests.
    """

    def __init__(self, preview: Preview, relays: Relays, timeout_s: float) -> None:
        self._needing_id: set[Call] = set()
        self.preview = preview
        self.relays = relays
        self.timeout_s = timeout_s
        self.ids = itertools.count(_CLOCK.now_ns() // 1000, _ID_STRIDE)
        self.recent_ids = deque[int](maxlen=MAX_WATCHED)
        self.sent = 0
        self.last_name = ""
        """The name of the request that was sent last."""
        self.background: set[Call] = set()

    async def send(
        self, request: Request, attempt: Attempt, request_id: int = 0, timeout_s: float = 0.0
    ) -> str:
        """Send a request, by default with a new ID, and return why it failed or ""."""
        request_id = request_id or next(self.ids)
        self.sent += 1
        self.last_name = request.name
        if request_id not in attempt.ids:
            attempt.ids.append(request_id)
            self.recent_ids.append(request_id)
        elif not request.has_key:
            attempt.repeatable.add(request_id)
        try:
            async with asyncio.timeout(timeout_s or self.timeout_s):
                failure = await request.send(request_id)
        except TimeoutError:
            return TIMEOUT
        if request.is_write and not failure:
            attempt.acknowledged.add(request_id)
        return failure

    def rule(self, recording: Recording, failure: str, step: Step) -> tuple[str, Rule]:
        """Return the service whose relays apply a failure, and their rule."""
        exchange = step.sighting.exchange
        return step.call.caller, Rule(
            addresses=self.preview.addresses_like(exchange.address, step.call.callee),
            port=exchange.port,
            label=step.call.label,
            id_place=step.id_place,
            occurrence=step.occurrence,
            is_lasting=failure.startswith(REPEAT) or failure == STAMPEDE,
            awaits_id=follows_delivery(step, recording.steps),
            failures=relay_failures(failure, step),
        )

    def select(self, recording: Recording) -> None:
        """Follow this request from now on. A call that always carries its ID belongs to an earlier request if it does not."""
        with_id = {step.call for step in recording.steps if step.id_place}
        without_id = {step.call for step in recording.steps if not step.id_place}
        self._needing_id = self.background | (with_id - without_id)

    def steps(self) -> list[Step]:
        """Return the selected request's calls in the current window."""
        return steps_of(self.relays.sightings.values(), self._needing_id)

    def all_steps(self) -> list[Step]:
        """Return the calls of all requests in the current window."""
        return steps_of(self.relays.sightings.values(), self.background)

    def failed(self) -> Sighting | None:
        """Return the first call of the current window to which a failure was applied."""
        sightings = self.relays.sightings.values()
        return next((sighting for sighting in sightings if sighting.exchange.failure), None)

    async def await_failure(
        self, recording: Recording, step: Step, sending: asyncio.Task[str]
    ) -> None:
        """Wait until a request has reached the call that fails, or has had enough time to."""
        await self.relays.wait_for(lambda: self.failed() or sending.done(), 2 * self.timeout_s)
        if self.failed():
            return
        await self.relays.flush()
        if not recording.awaits_miss(step):
            await self.relays.wait_for(self.failed, self.wait_s(recording))

    async def await_quiet(self, quiet_s: float, limit_s: float) -> float:
        """Wait until the request has made no call for `quiet_s`, and return when it made the last one."""
        last_s = _CLOCK.monotonic()
        deadline_s = last_s + limit_s
        while last_s < deadline_s:
            has_grown = functools.partial(self._has_more_steps, len(self.steps()))
            if not await self.relays.wait_for(has_grown, quiet_s):
                break
            last_s = _CLOCK.monotonic()
        return last_s

    def wait_s(self, recording: Recording) -> float:
        """Return how long to wait for something that the recording shows to be prompt."""
        return min(self.timeout_s, _MIN_WAIT_S + 3 * max(recording.response_s, recording.work_s))

    def _has_more_steps(self, count: int) -> bool:
        return len(self.steps()) > count


def gap_s(recording: Recording) -> float:
    """Return how long a request's background work can pause."""
    return QUIET_S + 1.5 * max(0.0, recording.work_s - recording.response_s)
