"""Make one attempt at a trial: send its requests, and have the relays fail its calls."""

import asyncio
import itertools
import math
from collections.abc import Mapping, Sequence

from nomadpy.chaos.experiment.probe import UNEXPECTED_BODY
from nomadpy.chaos.exploration.attempts import (
    HANG,
    UNEXPECTED_TEXT,
    Attempt,
    Recording,
    Rival,
    Symptom,
    resent,
    storm,
)
from nomadpy.chaos.exploration.calls import OVERLAPPING, Step, markers_of
from nomadpy.chaos.exploration.execution import overlaps
from nomadpy.chaos.exploration.execution.sender import QUIET_S, TIMEOUT, Sender, gap_s
from nomadpy.chaos.exploration.requests import Request
from nomadpy.chaos.exploration.trials import KILL, KILL_BEFORE, RESEND_CONCURRENTLY, Trial
from nomadpy.faults.relay.messages import DROP, NO_REPLY
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.units import SECOND

REPEATS = 24
"""More than the default size of the common connection pools, which is from 5 to 15."""
FULL_VOLUME_WRITES = 120
"""A full volume still takes the writes that fit into a file's last block."""

_RETRIES_S = 1.0
_HANG_MARGIN_S = 1.0
_REPEATS_S = 2.0
_RESENDS = 3
"""A client tries until it succeeds, and the failure may have left a broken connection in a pool."""
_EXPIRY_POLL_S = 0.5
_CLOCK = SystemClock()


class Runner:
    """recordings: by name, for the trials that involve another request."""

    def __init__(self, sender: Sender, recordings: Mapping[str, Recording]) -> None:
        self._sender = sender
        self._relays = sender.relays
        self._timeout_s = sender.timeout_s
        self._recordings = recordings

    async def run(
        self, recording: Recording, trial: Trial, *, is_patient: bool, is_evidence: bool
    ) -> Attempt:
        """Try a failure. If only a cache miss makes its call, keep trying until the cache may have expired. Raises CliError.

        is_patient: whether to wait for the usual background work. is_evidence: whether a finding may show this attempt.
        """
        deadline_s = _CLOCK.monotonic() + self._timeout_s
        others = Attempt(None)
        if prelude := self._prelude_of(recording, trial):
            await self._sender.send(prelude, others)
            await asyncio.sleep(gap_s(self._recordings[prelude.name]))
        while True:
            attempt = Attempt(trial)
            await self._run(recording, attempt, is_patient=is_patient, is_evidence=is_evidence)
            attempt.ids += others.ids
            attempt.acknowledged |= others.acknowledged
            is_cached = not attempt.is_injected and recording.awaits_miss(trial.step)
            if not is_cached or _CLOCK.monotonic() > deadline_s:
                return attempt
            others = attempt
            await asyncio.sleep(_EXPIRY_POLL_S)

    def _prelude_of(self, recording: Recording, trial: Trial) -> Request | None:
        """A race can depend on what the previous request left behind, so it always starts as it was recorded."""
        if recording.prelude or not trial.is_overlap or recording.awaits_miss(trial.step):
            return recording.prelude
        return None if self._sender.last_name == recording.request.name else recording.request

    async def _run(
        self, recording: Recording, attempt: Attempt, *, is_patient: bool, is_evidence: bool
    ) -> None:
        sender = self._sender
        trial = attempt.trial
        assert trial is not None
        sender.select(recording)
        if trial.service:
            await self._run_with_full_volume(recording, trial.service, attempt)
        elif trial.failure == RESEND_CONCURRENTLY:
            await overlaps.run_copies(sender, recording, attempt)
        elif trial.is_overlap:
            rival = self._recordings.get(trial.then.request if trial.then else "", recording)
            await overlaps.run_delayed(sender, recording, rival, attempt, is_evidence=is_evidence)
        elif trial.step is None:
            await self._relays.begin(markers_of(request_id := next(sender.ids)))
            attempt.response = await sender.send(recording.request, attempt, request_id)
            await sender.await_quiet(gap_s(recording), self._timeout_s)
            await self._resend(recording, attempt, tries=1)
            attempt.is_injected = True
        else:
            await self._fail(recording, attempt, is_patient=is_patient, is_evidence=is_evidence)

    async def _fail(
        self, recording: Recording, attempt: Attempt, *, is_patient: bool, is_evidence: bool
    ) -> None:
        sender = self._sender
        trial = attempt.trial
        assert trial is not None
        assert trial.step is not None
        second = trial.then.step if trial.then else None
        ids = list(itertools.islice(sender.ids, 1 + REPEATS if trial.is_repeated else 1))
        markers = [marker for request_id in ids for marker in markers_of(request_id)]
        rules = [sender.rule(recording, trial.failure, trial.step)]
        if trial.then and second:
            rules.append(sender.rule(recording, trial.then.action, second))
        await self._relays.begin(markers, rules)
        started_s = _CLOCK.monotonic()
        await self._fail_first_request(recording, attempt, ids[0])
        first_s = _CLOCK.monotonic() - started_s
        if second and second.is_late:
            await self._relays.wait_for(lambda: self._has_failed(second), sender.wait_s(recording))
        is_late = (second or trial.step).is_late
        if trial.is_repeated:
            await sender.await_quiet(_RETRIES_S / 2 if is_late else QUIET_S, _RETRIES_S)
        elif is_evidence and is_late:
            # Nothing waits for a worker's retry, which the diagram should show.
            await sender.await_quiet(max(_RETRIES_S, gap_s(recording)), self._timeout_s)
        elif is_patient or is_evidence:
            await sender.await_quiet(gap_s(recording), self._timeout_s)
        elif is_late or (attempt.response and trial.failure == DROP):
            # A compensation may follow the response.
            await sender.await_quiet(QUIET_S, _RETRIES_S)
        else:
            await self._relays.flush()
        attempt.steps = sender.steps()
        attempt.is_injected = sender.failed() is not None and (
            not second or self._has_failed(second)
        )
        if attempt.response == UNEXPECTED_BODY:
            attempt.symptoms.append(UNEXPECTED_TEXT)
        if trial.resends and attempt.is_injected:
            await self._resend(recording, attempt, tries=_RESENDS)
        if trial.is_repeated and attempt.is_injected:
            attempt.symptoms += filter(None, [storm(attempt.steps, recording.steps)])
            await self._send_many(recording, attempt, ids[1:], first_s)
            await self._outlast_retries(attempt)

    def _has_failed(self, step: Step) -> bool:
        return any(
            other == step and other.sighting.exchange.failure for other in self._sender.steps()
        )

    async def _resend(self, recording: Recording, attempt: Attempt, *, tries: int) -> None:
        """Its response is not judged, because rejecting a duplicate is as correct as accepting it."""
        request = recording.request
        await self._relays.flush()
        self._relays.phase = OVERLAPPING
        deadline_s = _CLOCK.monotonic() + self._timeout_s
        is_restarting = attempt.trial is not None and attempt.trial.failure in (KILL, KILL_BEFORE)
        for count in itertools.count(1):
            response = await self._sender.send(request, attempt, attempt.ids[0])
            if not response or response.startswith("status 4") or _CLOCK.monotonic() > deadline_s:
                break
            if count >= tries and not is_restarting:
                break
            await asyncio.sleep(_RETRIES_S if is_restarting else QUIET_S)
        await self._relays.flush()
        attempt.rival = Rival(request.name, request.entry, response)
        attempt.steps = self._sender.steps()

    async def _fail_first_request(
        self, recording: Recording, attempt: Attempt, request_id: int
    ) -> None:
        trial = attempt.trial
        assert trial is not None
        assert trial.step is not None
        limit_s = self._timeout_s + _HANG_MARGIN_S
        async with asyncio.TaskGroup() as tasks:
            sending = tasks.create_task(
                self._sender.send(recording.request, attempt, request_id, limit_s), name="request"
            )
            sending.add_done_callback(self._relays.note_response)
            await self._sender.await_failure(recording, trial.step, sending)
            if (failed := self._sender.failed()) and trial.failure in (KILL, KILL_BEFORE):
                kill = self._sender.preview.kill
                await asyncio.to_thread(kill, failed.call.caller, failed.alloc_id)
            elif failed and trial.failure == NO_REPLY:
                await self._watch_stalled_call(recording, attempt, sending)
        attempt.response = sending.result()
        is_stalled = trial.failure in (NO_REPLY, KILL, KILL_BEFORE)
        if attempt.response == TIMEOUT and not is_stalled:
            text = f"the request got no response within {self._timeout_s:g}s"
            attempt.symptoms.append(Symptom(HANG, text, trial.step.call.caller))

    async def _watch_stalled_call(
        self, recording: Recording, attempt: Attempt, sending: asyncio.Task[str]
    ) -> None:
        failed = self._sender.failed()
        assert failed is not None
        call = failed.call
        # A caller may give up without closing its connection.
        is_late = any(step.is_late for step in recording.steps if step.call == call)
        holds_response = call.caller == recording.request.entry and not is_late
        waiting = self._unanswered_calls_to(call.caller)

        def has_given_up() -> bool:
            current = self._sender.failed()
            if current is None or current.exchange.is_abandoned:
                return True
            if holds_response and sending.done() and sending.result() != TIMEOUT:
                return True
            if waiting and waiting.isdisjoint(self._unanswered_calls_to(call.caller)):
                return True
            retries = resent(self._sender.steps(), recording.steps)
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
            for step in self._sender.steps()
            if step.call.callee == service and not step.sighting.exchange.is_answered
        }

    async def _run_with_full_volume(
        self, recording: Recording, service: str, attempt: Attempt
    ) -> None:
        fault_id = await asyncio.to_thread(self._sender.preview.fill_volumes, service)
        attempt.is_injected = True
        try:
            await self._relays.begin()
            for request_id in itertools.islice(self._sender.ids, FULL_VOLUME_WRITES):
                wait_s = self._sender.wait_s(recording)
                attempt.response = await self._sender.send(
                    recording.request, attempt, request_id, wait_s
                )
                if attempt.response:
                    break
            await self._sender.await_quiet(gap_s(recording), self._timeout_s / 2)
        finally:
            await asyncio.to_thread(self._sender.preview.stop_fault, fault_id)

    async def _send_many(
        self, recording: Recording, attempt: Attempt, ids: Sequence[int], each_s: float
    ) -> None:
        """Requests overlap only if the application's backoff, which made one take `each_s`, would make them too slow."""
        pending = list(ids)
        wait_s = self._sender.wait_s(recording) + _RETRIES_S
        while pending:
            started_s = _CLOCK.monotonic()
            concurrency = math.ceil(each_s * len(ids) / _REPEATS_S)
            batch = pending[:concurrency]
            pending = pending[concurrency:]
            sends = (
                self._sender.send(recording.request, attempt, number, wait_s) for number in batch
            )
            await asyncio.gather(*sends)
            each_s = _CLOCK.monotonic() - started_s
        if attempt.trial and attempt.trial.step and attempt.trial.step.is_late:
            await self._sender.await_quiet(gap_s(recording), _RETRIES_S + recording.work_s)

    async def _outlast_retries(self, attempt: Attempt) -> None:
        """Keep failing a call that its caller retries after its own caller gave up, so that the last try fails too."""
        failed = [step for step in attempt.steps if step.sighting.exchange.failure]
        if not failed or not attempt.response or failed[0].is_late:
            return
        pauses_ns = (b.time_ns - a.time_ns for a, b in itertools.pairwise(failed))
        await self._sender.await_quiet(2 * max(pauses_ns, default=0) / SECOND, self._timeout_s)
