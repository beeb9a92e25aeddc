"""nomadpy against the recording of Docker Swarm."""

import pytest

from tests.compare.swarm import command


@pytest.mark.real_time
@pytest.mark.slow
@pytest.mark.long
def test_the_differences_from_swarm_are_exactly_those_in_the_manual():
    assert command.compare()


def test_every_stack_is_recorded_and_every_deliberate_difference_is_in_the_manual():
    assert sorted(command.recording()) == command.NAMES
    assert command.listed()
