"""Send requests through the relays: to record their calls, to fail one, and to see whether the application has recovered."""

import asyncio
import functools
import itertools
import math
from collections.abc import Sequence

from nomadpy.api_client.errors import CliError
from nomadpy.chaos.experiment.probe import UNEXPECTED_BODY
from nomadpy.chaos.exploration.attempts import (
    HANG,
    WRONG_BODY,
    Attempt,
    Recording,
    Symptom,
    resent,
    storm,
)
from nomadpy.chaos.exploration.calls import (
    Call,
    Sighting,
    Step,
    follows_delivery,
    markers_of,
    repeatable,
    steps_of,
    waiting_calls,
)
from nomadpy.chaos.exploration.preview import Preview
from nomadpy.chaos.exploration.relays import Relays
from nomadpy.chaos.exploration.requests import Request
from nomadpy.chaos.exploration.trials import KILL, KILL_BEFORE, Trial
from nomadpy.faults.relay.messages import NO_REPLY, Rule
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.units import SECOND

RECORDINGS = 3
REPEATS = 24
"""More than the default size of the common connection pools, which is from 5 to 15."""
FULL_VOLUME_WRITES = 120
"""A full volume still takes the writes that fit into a file's last block."""
TIMEOUT = "timeout"

_ID_STRIDE = 1_000_003
"""IDs differ in many digits, because their Base64 forms omit some at each end."""
_QUIET_S = 0.1
_RETRIES_S = 1.0
_HANG_MARGIN_S = 1.0
_MIN_WAIT_S = 2.0
_REPEATS_S = 2.0
_STEADY = 3
_MAX_REATTACHMENTS = 10
_CLOCK = SystemClock()


class Runner:
    """timeout_s: how long a request or a call may go without a reply. background: the calls that need no request."""

    def __init__(self, preview: Preview, relays: Relays, timeout_s: float) -> None:
        self._preview = preview
        self._relays = relays
        self._timeout_s = timeout_s
        self._ids = itertools.count(_CLOCK.now_ns() // 1000, _ID_STRIDE)
        self._needing_id: set[Call] = set()
        self.background: set[Call] = set()

    async def send(self, request: Request, attempt: Attempt) -> str:
        """Send a request without a failure, and return why it failed or ""."""
        return await self._send(request, attempt, next(self._ids), self._timeout_s)

    async def watch_idle(self, for_s: float) -> None:
        """Learn which calls happen without requests, such as polls and health checks."""
        await self._relays.begin()
        await asyncio.sleep(for_s)
        self.background |= {sighting.call for sighting in self._relays.sightings.values()}

    async def record(self, request: Request, attempt: Attempt, quiet_s: float) -> Recording:
        """Send a request several times, until it has made no call for `quiet_s` each time. Raises CliError."""
        recording, sightings = Recording(request), list[list[Sighting]]()
        self._select(recording)
        for _ in range(RECORDINGS):
            request_id = next(self._ids)
            await self._relays.begin(markers_of(request_id))
            started_s = _CLOCK.monotonic()
            if failure := await self._send(request, attempt, request_id, self._timeout_s):
                raise CliError(f"{request.name} failed without any fault ({failure}).")
            self._relays.is_late = True
            recording.response_s = max(recording.response_s, _CLOCK.monotonic() - started_s)
            last_s = await self._await_quiet(quiet_s, self._timeout_s)
            recording.work_s = max(recording.work_s, last_s - started_s)
            sightings.append(list(self._relays.sightings.values()))
            self.background |= waiting_calls(sightings[-1])
        recordings = [steps_of(seen, self.background) for seen in sightings]
        recording.steps, recording.varying = repeatable(recordings)
        return recording

    async def run(
        self, recording: Recording, trial: Trial, *, is_patient: bool, is_evidence: bool
    ) -> Attempt:
        """Try a failure. Raises CliError.

        is_patient: whether to wait for the usual background work. is_evidence: whether a finding may show this attempt.
        """
        attempt = Attempt(trial)
        self._select(recording)
        if trial.step is None:
            await self._run_with_full_volume(recording, trial.service, attempt)
            return attempt
        ids = list(itertools.islice(self._ids, 1 + REPEATS if trial.is_repeated else 1))
        markers = [marker for request_id in ids for marker in markers_of(request_id)]
        await self._relays.begin(markers, trial.step.call.caller, self._rule(recording, trial))
        started_s = _CLOCK.monotonic()
        await self._fail_first_request(recording, attempt, ids[0])
        first_s = _CLOCK.monotonic() - started_s
        if trial.is_repeated:
            await self._await_quiet(_RETRIES_S / 2 if trial.step.is_late else _QUIET_S, _RETRIES_S)
        elif is_evidence and trial.step.is_late:
            # Nothing waits for a worker's retry, which the diagram should show.
            await self._await_quiet(max(_RETRIES_S, self._gap_s(recording)), self._timeout_s)
        elif is_patient or is_evidence:
            await self._await_quiet(self._gap_s(recording), self._timeout_s)
        elif trial.step.is_late:
            await self._await_quiet(_QUIET_S, _RETRIES_S)
        attempt.steps = self._steps()
        attempt.is_injected = self._failed() is not None
        if attempt.response == UNEXPECTED_BODY:
            text = "the request succeeded without the text of -expect-body"
            attempt.symptoms.append(Symptom(WRONG_BODY, text))
        if trial.is_repeated and attempt.is_injected:
            attempt.symptoms += filter(None, [storm(attempt.steps, recording.steps)])
            await self._send_many(recording, attempt, ids[1:], first_s)
            await self._outlast_retries(attempt)
        return attempt

    async def find_stuck(
        self, recording: Recording, attempt: Attempt, patience_s: float, *, with_workers: bool
    ) -> str | None:
        """Send the request until it works again, which also refills connection pools.

        Return the service at which it still stops after `patience_s`, "" if that is unknown, or None if it works.
        """
        self._select(recording)
        deadline_s = _CLOCK.monotonic() + patience_s
        is_repeated = attempt.trial is not None and attempt.trial.is_repeated
        needed = _STEADY if is_repeated else 1
        reattachments = 0
        while needed:
            stuck = await self._stuck_service(recording, attempt, with_workers=with_workers)
            if stuck is None and self._relays.is_complete:
                needed -= 1
                continue
            if not self._relays.is_complete:
                deadline_s = _CLOCK.monotonic() + patience_s + self._timeout_s
                if (reattachments := reattachments + 1) > _MAX_REATTACHMENTS:
                    raise CliError("The relays keep ending. Check the agents' logs.")
            elif _CLOCK.monotonic() > deadline_s:
                return stuck
            needed = _STEADY
            await asyncio.sleep(_QUIET_S)
            # A replacement allocation has no relay yet.
            await self._relays.reattach()
        return None

    async def _stuck_service(
        self, recording: Recording, attempt: Attempt, *, with_workers: bool
    ) -> str | None:
        request_id = next(self._ids)
        await self._relays.begin(markers_of(request_id))
        failure = await self._send(recording.request, attempt, request_id, self._wait_s(recording))
        if failure:
            made = {step.call for step in self._steps()}
            missing = (step.call.caller for step in recording.steps if step.call not in made)
            return next(missing, recording.request.entry)
        if not with_workers:
            return None

        def idle_workers() -> list[str]:
            busy = {step.call.caller for step in self._steps()}
            callers = (step.call.caller for step in recording.steps if step.is_late)
            return [caller for caller in callers if caller not in busy]

        if not await self._relays.wait_for(lambda: not idle_workers(), self._wait_s(recording)):
            return idle_workers()[0]
        if any(step.is_late for step in recording.steps):
            await self._await_quiet(_QUIET_S, self._timeout_s)
        return None

    def _rule(self, recording: Recording, trial: Trial) -> Rule:
        assert trial.step is not None
        step, exchange = trial.step, trial.step.sighting.exchange
        return Rule(
            addresses=self._preview.addresses_like(exchange.address, step.call.callee),
            port=exchange.port,
            label=step.call.label,
            id_place=step.id_place,
            occurrence=0 if trial.is_repeated else step.occurrence,
            awaits_id=follows_delivery(step, recording.steps),
            failures=trial.relay_failures,
        )

    async def _fail_first_request(
        self, recording: Recording, attempt: Attempt, request_id: int
    ) -> None:
        assert attempt.trial is not None
        trial, limit_s = attempt.trial, self._timeout_s + _HANG_MARGIN_S
        async with asyncio.TaskGroup() as tasks:
            sending = tasks.create_task(
                self._send(recording.request, attempt, request_id, limit_s), name="request"
            )
            sending.add_done_callback(self._note_response)
            await self._relays.wait_for(lambda: self._failed() or sending.done(), limit_s)
            await self._relays.wait_for(self._failed, self._wait_s(recording))
            if (failed := self._failed()) and trial.failure in (KILL, KILL_BEFORE):
                await asyncio.to_thread(self._preview.kill, failed.call.caller, failed.alloc_id)
            elif failed and trial.failure == NO_REPLY:
                await self._watch_stalled_call(recording, attempt, sending)
        attempt.response = sending.result()
        is_stalled = trial.failure in (NO_REPLY, KILL, KILL_BEFORE)
        if attempt.response == TIMEOUT and trial.step and not is_stalled:
            text = f"the request got no response within {self._timeout_s:g}s"
            attempt.symptoms.append(Symptom(HANG, text, trial.step.call.caller))

    async def _watch_stalled_call(
        self, recording: Recording, attempt: Attempt, sending: asyncio.Task[str]
    ) -> None:
        failed = self._failed()
        assert failed is not None
        call = failed.call
        # A caller may give up without closing its connection.
        is_late = any(step.is_late for step in recording.steps if step.call == call)
        holds_response = call.caller == recording.request.entry and not is_late
        waiting = self._unanswered_calls_to(call.caller)

        def has_given_up() -> bool:
            current = self._failed()
            if current is None or current.exchange.is_abandoned:
                return True
            if holds_response and sending.done() and sending.result() != TIMEOUT:
                return True
            if waiting and waiting.isdisjoint(self._unanswered_calls_to(call.caller)):
                return True
            retries = resent(self._steps(), recording.steps)
            is_retried_upstream = any(other.callee == call.caller for other in retries)
            return call in retries and not is_retried_upstream

        if await self._relays.wait_for(has_given_up, self._timeout_s + _HANG_MARGIN_S):
            return
        if holds_response or waiting:
            text = f"{call.caller} waited for more than {self._timeout_s:g}s, so it seems to have no timeout for {call.callee}"
        else:
            # No response shows whether a worker, or the service behind a shell command, is still waiting.
            text = (
                f"{call.caller} kept its connection to {call.callee} open for more than {self._timeout_s:g}s, "
                "so it has no timeout, or reuses the connection after one"
            )
        attempt.symptoms.append(Symptom(HANG, text, f"{call.caller}/{call.callee}"))

    def _unanswered_calls_to(self, service: str) -> set[Step]:
        return {
            step
            for step in self._steps()
            if step.call.callee == service and not step.sighting.exchange.is_answered
        }

    async def _run_with_full_volume(
        self, recording: Recording, service: str, attempt: Attempt
    ) -> None:
        fault_id = await asyncio.to_thread(self._preview.fill_volumes, service)
        attempt.is_injected = True
        try:
            await self._relays.begin()
            for request_id in itertools.islice(self._ids, FULL_VOLUME_WRITES):
                wait_s = self._wait_s(recording)
                attempt.response = await self._send(recording.request, attempt, request_id, wait_s)
                if attempt.response:
                    break
            await self._await_quiet(self._gap_s(recording), self._timeout_s / 2)
        finally:
            await asyncio.to_thread(self._preview.stop_fault, fault_id)

    async def _send_many(
        self, recording: Recording, attempt: Attempt, ids: Sequence[int], each_s: float
    ) -> None:
        """Requests overlap only if the application's backoff, which made one take `each_s`, would make them too slow."""
        pending, wait_s = list(ids), self._wait_s(recording) + _RETRIES_S
        while pending:
            started_s = _CLOCK.monotonic()
            concurrency = math.ceil(each_s * len(ids) / _REPEATS_S)
            batch, pending = pending[:concurrency], pending[concurrency:]
            sends = (self._send(recording.request, attempt, number, wait_s) for number in batch)
            await asyncio.gather(*sends)
            each_s = _CLOCK.monotonic() - started_s
        if attempt.trial and attempt.trial.step and attempt.trial.step.is_late:
            await self._await_quiet(self._gap_s(recording), _RETRIES_S + recording.work_s)

    async def _outlast_retries(self, attempt: Attempt) -> None:
        """Keep failing a call that its caller retries after its own caller gave up, so that the last try fails too."""
        failed = [step for step in attempt.steps if step.sighting.exchange.failure]
        if not failed or not attempt.response or failed[0].is_late:
            return
        pauses_ns = (b.time_ns - a.time_ns for a, b in itertools.pairwise(failed))
        await self._await_quiet(2 * max(pauses_ns, default=0) / SECOND, self._timeout_s)

    async def _send(
        self, request: Request, attempt: Attempt, request_id: int, timeout_s: float
    ) -> str:
        attempt.ids.append(request_id)
        try:
            async with asyncio.timeout(timeout_s):
                failure = await request.send(request_id)
        except TimeoutError:
            return TIMEOUT
        if request.is_write and not failure:
            attempt.acknowledged.add(request_id)
        return failure

    async def _await_quiet(self, quiet_s: float, limit_s: float) -> float:
        """Wait until the request has made no call for `quiet_s`, and return when it made the last one."""
        last_s = _CLOCK.monotonic()
        deadline_s = last_s + limit_s
        while last_s < deadline_s:
            has_grown = functools.partial(self._has_more_steps, len(self._steps()))
            if not await self._relays.wait_for(has_grown, quiet_s):
                break
            last_s = _CLOCK.monotonic()
        return last_s

    def _has_more_steps(self, count: int) -> bool:
        return len(self._steps()) > count

    def _note_response(self, _: object) -> None:
        self._relays.is_late = True
        self._relays.notify()

    def _select(self, recording: Recording) -> None:
        """A call that always carries the ID belongs to an earlier request if it does not."""
        with_id = {step.call for step in recording.steps if step.id_place}
        without_id = {step.call for step in recording.steps if not step.id_place}
        self._needing_id = self.background | (with_id - without_id)

    def _steps(self) -> list[Step]:
        return steps_of(self._relays.sightings.values(), self._needing_id)

    def _failed(self) -> Sighting | None:
        sightings = self._relays.sightings.values()
        return next((sighting for sighting in sightings if sighting.exchange.failure), None)

    def _wait_s(self, recording: Recording) -> float:
        """Return how long to wait for something that the recording shows to be prompt."""
        return min(self._timeout_s, _MIN_WAIT_S + 3 * max(recording.response_s, recording.work_s))

    def _gap_s(self, recording: Recording) -> float:
        """Return how long a request's background work can pause."""
        return _QUIET_S + 1.5 * max(0.0, recording.work_s - recording.response_s)
