"""Parsing fault schedules."""

import re

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nomadpy.faults.schedule import LENGTH_S, MAX_FAULTS, MAX_S, parse_schedule

NAMES = ("db", "kill-leader", "net.slow")


def test_entries_have_a_start_and_duration_and_are_sorted() -> None:
    steps = parse_schedule(" kill-leader@1m , db@10s+500ms,db@20s+1.5s,", NAMES)
    assert [(s.nemesis, s.start_s, s.end_s) for s in steps] == [
        ("db", 10.0, 10.5),
        ("db", 20.0, 21.5),
        ("kill-leader", 60.0, 60.0 + LENGTH_S),
    ]


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "the schedule is empty"),
        (" , ", "the schedule is empty"),
        ("db", '"db" has no start time'),
        ("@10s", "unknown fault ''"),
        ("bd@10s", "unknown fault 'bd'; choose from: db, kill-leader, net.slow"),
        ("db@10", "'10' is not a duration such as 10s"),
        ("db@10s+", "'' is not a duration"),
        ("db@-1s", "cannot be negative"),
        ("db@1s+0s", "must be greater than zero"),
        ("db@24h", "more than 24 hours"),
        (
            "db@10s+5s, db@14s",
            "db starts at 14 s, while it is still active from 10 s to 15 s",
        ),
        ("db@1s," * (MAX_FAULTS + 1), "the limit is 1000"),
    ],
)
def test_invalid_schedule_error_names_the_problem(text: str, reason: str) -> None:
    with pytest.raises(ValueError, match=re.escape(reason)):
        parse_schedule(text, NAMES)


PIECES = st.sampled_from(
    [*NAMES, "@", "+", ",", " ", "10s", "5s", "-", "1h", "µs", "9" * 30, "é", "\0"]
)


@settings(max_examples=60)
@given(st.lists(PIECES, max_size=12).map("".join) | st.text(max_size=40))
def test_any_text_produces_a_valid_schedule_or_a_one_line_error(text: str) -> None:
    try:
        steps = parse_schedule(text, NAMES)
    except ValueError as error:
        message = str(error)
        steps = []
        assert 0 < len(message) < 400, message
    assert steps == sorted(steps, key=lambda s: (s.start_s, s.nemesis))
    for step in steps:
        assert step.nemesis in NAMES
        assert 0 <= step.start_s < step.end_s <= MAX_S
