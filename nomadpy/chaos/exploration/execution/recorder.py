"""Record the calls that requests make without failures: usually, on a cache miss, and after one another."""

import asyncio
from collections.abc import Sequence

from nomadpy.api_client.errors import CliError
from nomadpy.chaos.exploration.attempts import Attempt, Recording
from nomadpy.chaos.exploration.calls import (
    Call,
    Sighting,
    Step,
    markers_of,
    misses,
    repeatable,
    steps_of,
    waiting_calls,
)
from nomadpy.chaos.exploration.execution.sender import QUIET_S, Sender, gap_s
from nomadpy.chaos.exploration.requests import Request
from nomadpy.runtime.clock import SystemClock

RECORDINGS = 3
MAX_PRELUDES = 8
"""A request is recorded after each of this many others."""
_WARM_UP = 3
_TOLERATED_FAILURES = 2
"""In one recording. On a busy node, a request can run into its own timeouts."""
_RETRY_S = 0.25
_CLOCK = SystemClock()


class Recorder:
    """Methods add their requests to the attempt `baseline`, and raise CliError."""

    def __init__(self, sender: Sender) -> None:
        self._sender = sender
        self._relays = sender.relays
        self._cold: dict[str, list[Sighting]] = {}
        self._warm: dict[str, set[Call]] = {}

    async def warm_up(self, request: Request, baseline: Attempt, timeout_s: float) -> None:
        """A service without a health check may still be starting, but a rejected request will not get better."""
        deadline_s = _CLOCK.monotonic() + timeout_s
        successes = 0
        while successes < _WARM_UP:
            failure = await self._send(request, baseline)
            successes = 0 if failure else successes + 1
            if failure and (failure.startswith("status 4") or _CLOCK.monotonic() > deadline_s):
                raise CliError(
                    f"{request.name} failed before any fault was injected ({failure}). It must succeed every time. "
                    "If it needs a login, add -header or -cookie, and for an outside dependency -allow-outside. "
                    "On overloaded nodes, its own timeouts can also fail it."
                )
            await asyncio.sleep(_RETRY_S if failure else QUIET_S)
            sightings = list(self._relays.sightings.values())
            if successes == 1:
                self._cold.setdefault(request.name, sightings)
            elif successes == _WARM_UP:
                self._warm[request.name] = {sighting.call for sighting in sightings}

    async def watch_idle(self, for_s: float) -> None:
        """Learn which calls happen without requests, such as polls and health checks."""
        await self._relays.begin()
        await asyncio.sleep(for_s)
        self._sender.background |= {seen.call for seen in self._relays.sightings.values()}

    async def record(self, request: Request, baseline: Attempt, quiet_s: float) -> Recording:
        """Send a request several times, until it has made no call for `quiet_s` each time."""
        recording = await self._record(Recording(request), baseline, quiet_s)
        cold = steps_of(self._cold[request.name], self._sender.background)
        candidates = (*recording.steps, *recording.varying, *cold)
        late_calls = {step.call for step in candidates if step.is_late}
        recording.misses = misses(candidates, self._warm[request.name] | late_calls)
        return recording

    async def record_after_others(
        self, usual: Recording, others: Sequence[Request], baseline: Attempt
    ) -> list[Recording]:
        """Return a recording for each request after which this one makes new calls, as when it invalidates a cache."""
        known = {step.call for step in usual.steps} | self._warm[usual.request.name]
        recordings = []
        for prelude in others[:MAX_PRELUDES]:
            await self._sender.send(prelude, baseline)
            await asyncio.sleep(QUIET_S)
            failure = await self._send(usual.request, baseline)
            await asyncio.sleep(QUIET_S)
            if failure or not _own_misses(self._sender.all_steps(), usual, known):
                continue
            recording = Recording(usual.request, prelude=prelude)
            await self._record(recording, baseline, 2 * gap_s(usual))
            recording.varying = []
            if new_steps := _own_misses(recording.steps, usual, known):
                recording.misses = new_steps
                known.update(step.call for step in new_steps)
                usual.misses = [step for step in usual.misses if step not in new_steps]
                recordings.append(recording)
        return recordings

    async def _record(self, recording: Recording, baseline: Attempt, quiet_s: float) -> Recording:
        sender = self._sender
        windows: list[list[Sighting]] = []
        sender.select(recording)
        failures = 0
        while len(windows) < RECORDINGS:
            if recording.prelude:
                await sender.send(recording.prelude, baseline)
                await asyncio.sleep(QUIET_S)
            started_s = _CLOCK.monotonic()
            if failure := await self._send(recording.request, baseline):
                failures += 1
                if failures > _TOLERATED_FAILURES:
                    raise CliError(
                        f"{recording.name} failed {failures} times without any fault ({failure}). "
                        "On overloaded nodes, its own timeouts can fail it."
                    )
                await sender.await_quiet(quiet_s, sender.timeout_s)
                continue
            recording.response_s = max(recording.response_s, _CLOCK.monotonic() - started_s)
            last_s = await sender.await_quiet(quiet_s, sender.timeout_s)
            recording.work_s = max(recording.work_s, last_s - started_s)
            windows.append(list(self._relays.sightings.values()))
            sender.background |= waiting_calls(windows[-1])
        recordings = [steps_of(sightings, sender.background) for sightings in windows]
        recording.steps, recording.varying = repeatable(recordings)
        return recording

    async def _send(self, request: Request, baseline: Attempt) -> str:
        request_id = next(self._sender.ids)
        await self._relays.begin(markers_of(request_id))
        failure = await self._sender.send(request, baseline, request_id)
        self._relays.note_response()
        await self._relays.flush()
        return failure


def _own_misses(steps: Sequence[Step], usual: Recording, known: set[Call]) -> list[Step]:
    """A caller that has no part in the request is doing the prelude's background work."""
    services = usual.services
    return [step for step in misses(steps, known) if not services or step.call.caller in services]
