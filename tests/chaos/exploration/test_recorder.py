"""A recording leaves out a request that fails by chance, but not one that keeps failing."""

from unittest.mock import AsyncMock, Mock

import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.chaos.exploration.attempts import Attempt
from nomadpy.chaos.exploration.calls import Call, Sighting
from nomadpy.chaos.exploration.execution.recorder import Recorder
from nomadpy.chaos.exploration.execution.sender import Sender
from nomadpy.chaos.exploration.requests import Request
from nomadpy.faults.relay.messages import Exchange

CHARGE = Call("web", "bank", "POST /charge")


async def record(*failures):
    """Record a request that has warmed up, and then fails in these ways. It makes its call only if it succeeds."""
    relays = AsyncMock(note_response=Mock(), wait_for=AsyncMock(return_value=False))
    pending = []
    exchange = Exchange(
        window=1,
        number=1,
        started_ns=0,
        address="a",
        port=1,
        protocol="HTTP",
        label=CHARGE.label,
        is_answered=True,
    )

    async def send(_request_id):
        failure = pending.pop(0) if pending else ""
        relays.sightings = {} if failure else {("alloc", 1): Sighting(CHARGE, "alloc", exchange)}
        return failure

    request = Request("POST /orders", send)
    recorder = Recorder(Sender(Mock(), relays, 10))
    await recorder.warm_up(request, Attempt(None), 30)
    pending += failures
    return await recorder.record(request, Attempt(None), 1)


async def test_a_request_that_fails_once_is_recorded_with_all_its_calls():
    recording = await record("", "status 503")
    assert [step.call for step in recording.steps] == [CHARGE]


async def test_a_request_that_keeps_failing_cannot_be_explored():
    with pytest.raises(CliError, match=r"failed 3 times without any fault \(status 503\)"):
        await record("status 503", "", "status 503", "", "status 503")
