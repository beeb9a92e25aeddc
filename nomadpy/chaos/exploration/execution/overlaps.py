"""Run requests concurrently: one during another's delayed call, a burst during a cache miss, or copies of the same one."""

import asyncio
import itertools
from collections.abc import Sequence

from nomadpy.chaos.experiment.probe import UNEXPECTED_BODY
from nomadpy.chaos.exploration.attempts import (
    UNEXPECTED_TEXT,
    Attempt,
    Recording,
    Rival,
    stampede,
)
from nomadpy.chaos.exploration.calls import OVERLAPPING, markers_of
from nomadpy.chaos.exploration.execution.sender import QUIET_S, Sender, gap_s
from nomadpy.chaos.exploration.trials import STAMPEDE

BURST_REQUESTS = 12
"""The requests that follow the first one in a stampede."""
COPIES = 4
_ROUNDS = 3
"""Nothing controls the order of concurrent copies, so they get several chances."""
_MIN_HOLD_S = 0.3
_MAX_HOLD_S = 2.0
"""A longer delay would test timeouts and lock expiry instead of a race."""


async def run_delayed(
    sender: Sender, recording: Recording, rival: Recording, attempt: Attempt, *, is_evidence: bool
) -> None:
    """Delay a call of the first request, send the rival's request, and release the call once that ends or is blocked."""
    trial = attempt.trial
    assert trial is not None
    assert trial.step is not None
    relays = sender.relays
    first_id = next(sender.ids)
    count = BURST_REQUESTS if trial.failure == STAMPEDE else 1
    rival_ids = [first_id] if trial.resends else list(itertools.islice(sender.ids, count))
    watched = [markers_of(number) for number in dict.fromkeys([first_id, *rival_ids])]
    rule = sender.rule(recording, trial.failure, trial.step)
    await relays.begin(itertools.chain(*watched), [rule], () if trial.resends else watched)
    async with asyncio.TaskGroup() as tasks:
        first = tasks.create_task(sender.send(recording.request, attempt, first_id), name="request")
        first.add_done_callback(relays.note_response)
        await sender.await_failure(recording, trial.step, first)
        attempt.is_injected = sender.failed() is not None
        rivals = []
        if attempt.is_injected:
            await relays.flush()
            relays.phase = OVERLAPPING
            for number in rival_ids:
                sending = sender.send(rival.request, attempt, number)
                rivals.append(tasks.create_task(sending, name="rival"))
            await _await_rivals(
                sender, rival, rivals, with_workers=trial.step.is_late, is_evidence=is_evidence
            )
        is_finished = all(task.done() for task in rivals)
        await relays.flush()
        relays.release()
    attempt.response = first.result()
    if not rivals:
        return
    await relays.flush()
    if is_evidence or trial.step.is_late:
        await sender.await_quiet(gap_s(recording) if is_evidence else QUIET_S, sender.timeout_s)
    responses = [task.result() for task in rivals]
    name = rival.request.name if count == 1 else f"{rival.request.name}, {count} times"
    attempt.rival = Rival(name, rival.request.entry, max(responses), is_finished)
    attempt.steps = sender.all_steps()
    attempt.subjects = min(2, len(attempt.ids))
    if UNEXPECTED_BODY in (attempt.response, *responses) and not trial.resends:
        attempt.symptoms.append(UNEXPECTED_TEXT)
    symptom = stampede(trial.step, attempt.steps) if trial.failure == STAMPEDE else None
    if symptom and await _is_cached(sender, recording, attempt):
        attempt.symptoms.append(symptom)


async def run_copies(sender: Sender, recording: Recording, attempt: Attempt) -> None:
    """Send the same request several times concurrently."""
    request = recording.request
    for request_id in itertools.islice(sender.ids, _ROUNDS):
        await sender.relays.begin(markers_of(request_id))
        copies = (sender.send(request, attempt, request_id) for _ in range(COPIES))
        attempt.response = min(await asyncio.gather(*copies))
    await sender.relays.flush()
    attempt.steps = sender.steps()
    attempt.subjects = _ROUNDS
    attempt.is_injected = True


async def _await_rivals(
    sender: Sender,
    rival: Recording,
    tasks: Sequence[asyncio.Task[str]],
    *,
    with_workers: bool,
    is_evidence: bool,
) -> None:
    """A correct application makes the rival wait for the first request, so the time is limited."""
    hold_s = _MIN_HOLD_S + 2 * rival.response_s
    if is_evidence or len(tasks) > 1:
        hold_s *= 2
    _, pending = await asyncio.wait(tasks, timeout=min(hold_s, _MAX_HOLD_S + rival.response_s))
    if with_workers and not pending:
        await sender.await_quiet(min(2 * QUIET_S + gap_s(rival), _MAX_HOLD_S), _MAX_HOLD_S)


async def _is_cached(sender: Sender, recording: Recording, attempt: Attempt) -> bool:
    """Return whether one more request does without the delayed call."""
    assert attempt.trial is not None
    assert attempt.trial.step is not None
    call = attempt.trial.step.call
    await sender.relays.begin()
    failure = await sender.send(recording.request, attempt)
    await asyncio.sleep(gap_s(recording))
    await sender.relays.flush()
    return not failure and all(seen.call != call for seen in sender.relays.sightings.values())
