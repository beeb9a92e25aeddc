"""A deployment's deadline is paused while an allocation downloads its image or artifacts."""

import pytest

from nomadpy.models.allocations.allocation import Allocation, TaskEvent, TaskState
from nomadpy.models.allocations.download_status import fetch_began
from nomadpy.models.gotime import from_ns
from nomadpy.models.scheduling.deployment import DeploymentState
from nomadpy.models.scheduling.deployment_deadline import after_fetch, deadline_of

SECOND = 1_000_000_000
START = 1_795_000_000 * SECOND


def event(at_s: int, message: str, kind: str = "Driver") -> TaskEvent:
    return TaskEvent(type=kind, time=START + at_s * SECOND, driver_message=message)


def states(*events: TaskEvent, **fields: object) -> dict[str, TaskState]:
    return {"t": TaskState(**{"state": "pending", "events": list(events), **fields})}


PULL = "Downloading image web:2"


@pytest.mark.parametrize(
    ("states", "started_s"),
    [
        (states(), None),
        (states(event(1, PULL)), 1),
        (states(event(1, PULL), event(9, f"{PULL}: 40 MiB")), 1),
        (states(event(1, PULL), event(9, "Downloaded image web:2 in 8s")), None),
        (states(event(1, "", "Downloading Artifacts")), 1),
        (states(event(1, "", "Downloading Artifacts"), event(5, PULL)), 1),
        (states(event(1, PULL), event(2, "", "Driver Failure")), None),
        (states(event(1, PULL), restarts=1), None),
        (states(event(1, PULL), state="running"), None),
    ],
)
def test_latest_events_give_the_download_start_time(
    states: dict[str, TaskState], started_s: int | None
) -> None:
    assert fetch_began(states)[0] == (0 if started_s is None else START + started_s * SECOND)


def clock(limit_s: int = 100, start_s: int = 0) -> DeploymentState:
    return DeploymentState(
        progress_deadline=limit_s * SECOND,
        require_progress_by=from_ns(START + (start_s + limit_s) * SECOND),
    )


def moved(state: DeploymentState, started_s: int, end_s: int) -> DeploymentState:
    due = after_fetch(state, START + started_s * SECOND, START + end_s * SECOND)
    return DeploymentState(
        progress_deadline=state.progress_deadline, require_progress_by=from_ns(due)
    )


def test_overlapping_downloads_count_once() -> None:
    state = clock()
    for started_s, end_s, due_s in ((0, 10, 110), (5, 20, 120), (30, 40, 130)):
        state = moved(state, started_s, end_s)
        assert state.require_progress_by == from_ns(START + due_s * SECOND)


def test_active_download_extends_the_deadline() -> None:
    alloc = Allocation(
        client_status="pending", desired_status="run", task_states=states(event(30, PULL))
    )
    now = START + 500 * SECOND
    assert deadline_of(clock(), [alloc], now) == now + 70 * SECOND
    assert deadline_of(clock(), [], now) == START + 100 * SECOND
    assert deadline_of(DeploymentState(), [alloc], now) == 0
