"""Every checker accepts random valid histories and rejects randomly corrupted ones."""

import random

import pytest

from tests.support import selection
from tests.support.faults.random_histories import Corruption, Subject, recorded
from tests.support.faults.random_locks import LOCKS
from tests.support.faults.random_objects import OBJECTS
from tests.support.faults.random_states import STATES
from tests.support.faults.random_tasks import TASKS
from tests.support.faults.random_waits import WAITS

SUBJECTS: dict[str, Subject] = {**OBJECTS, **LOCKS, **WAITS, **STATES, **TASKS}


def check_histories(name: str, count: int) -> None:
    """Check `count` valid and `count` corrupted histories."""
    subject = SUBJECTS[name]
    broken = 0
    used: set[Corruption] = set()
    number = (selection.TURN or 0) * 1_000_003
    while broken < count:
        number += 1
        source = random.Random(f"{name}/{number}")
        entries = subject.make(source)
        valid_result = subject.check(recorded(entries))
        assert valid_result.valid is not False, (name, number, valid_result)
        for corrupt in source.sample(subject.breaks, len(subject.breaks)):
            description = corrupt(source, entries)
            if description:
                broken += 1
                used.add(corrupt)
                result = subject.check(recorded(entries))
                assert result.valid is False, (name, number, description, result)
                assert result.offending, (name, number, description)
                # A log has no timestamps from the run's clock.
                assert result.moments or name == "logs"
                break
    if count >= 10_000:
        # A rare corruption may not apply to any history in a small sample.
        assert used == set(subject.breaks)


@pytest.mark.parametrize("name", SUBJECTS)
@pytest.mark.seeded
def test_valid_histories_are_accepted_and_corrupted_ones_rejected(name: str) -> None:
    check_histories(name, 200)


@pytest.mark.long
@pytest.mark.parametrize("name", SUBJECTS)
def test_ten_thousand_broken_histories_are_rejected(name: str) -> None:
    check_histories(name, 10_000)
