"""nomadpy against Nomad's recorded sequences, and the rules by which they are judged and shrunk."""

import contextlib
from functools import partial

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from nomadpy.simulator.sequences.simulated import simulate
from nomadpy.simulator.sequences.steps import generate, parse
from tests.compare import differences
from tests.compare.programs import NOMADPY
from tests.compare.sequences.cluster import play_on
from tests.compare.sequences.deliberate import RULES
from tests.compare.sequences.histories import RECORDED_SEEDS, load, play_all
from tests.compare.sequences.verdicts import DIFFERENT, Verdict, describe, judge, shrink
from tests.support.selection import LONG

FOUND_BUGS = (7, 29, 35, 60)


def compare(play, seeds):
    """Return the deliberate differences, and fail on any other."""
    nomad, subjects = load(), set()
    for sequence, history in play_all("nomadpy", play, map(generate, seeds)):
        verdict = judge(sequence, nomad[sequence], history)
        assert not verdict.problem, describe(sequence, nomad[sequence], history, verdict)
        subjects.update(verdict.deliberate)
    return subjects


@pytest.mark.slow
def test_simulated_tasks_experience_the_same_as_on_nomad():
    subjects = compare(simulate, RECORDED_SEEDS if LONG else (*range(1, 14), *FOUND_BUGS))
    assert not LONG or subjects == set(RULES)


@pytest.mark.long
@pytest.mark.real_time
def test_real_tasks_experience_the_same_as_on_nomad():
    compare(partial(play_on, NOMADPY), RECORDED_SEEDS[:10])


def test_every_recorded_seed_has_its_current_sequence():
    assert list(load()) == list(map(generate, RECORDED_SEEDS))


def test_the_manual_has_one_row_for_each_rule():
    section = differences.MANUAL.read_text(encoding="utf-8").partition("\n## Operations")[2]
    assert differences.table_subjects(section) == set(RULES)


@pytest.mark.parametrize("field", ["kind", "version", "node", "disk", "alongside"])
def test_a_changed_observation_is_reported(field):
    sequence = parse("service sticky: update")
    (ours,) = simulate([sequence])
    theirs = [ours[0], [*ours[1][:-1], replace(ours[1][-1], **{field: "x"})], ours[2]]
    assert not judge(sequence, ours, ours).problem
    assert judge(sequence, theirs, ours) == Verdict([], compared=2, problem=DIFFERENT, at=1)


def test_shrinking_keeps_only_what_the_problem_needs():
    def verdict(sequence):
        words = list(map(str, sequence.steps))
        is_bad = "sticky" in sequence.options and {"update&", "gc"} <= set(words)
        return Verdict([], problem=DIFFERENT, at=words.index("gc") + 1) if is_bad else Verdict([])

    long = parse("service sticky count=3: crash=1 join update& move& drain=1 gc stop")
    short, _ = shrink(long, verdict(long), lambda sequences: list(map(verdict, sequences)))
    assert str(short) == "service sticky: update& gc"


@given(st.integers(), st.integers(0, 200), st.text(max_size=3))
def test_damaged_sequences_are_rejected_or_survive_a_round_trip(seed, at, damage):
    sequence = generate(seed)
    with contextlib.suppress(ValueError):
        sequence = parse(str(sequence)[:at] + damage + str(sequence)[at + 1 :])
    assert parse(str(sequence)) == sequence
