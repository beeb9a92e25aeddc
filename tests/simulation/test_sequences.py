"""What tasks experience during random sequences of operations, and broken builds that the checks must catch.

Replay a seed with `./run sim --seeds SEED --sequences --log debug`. When it is fixed, add its shrunk form to FIXED.
"""

import pytest

from nomadpy.agent.hooks import disk
from nomadpy.models.allocations import handover
from nomadpy.scheduler import service_scheduler, system_scheduler, waiting_groups
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.simulator.sequences import simulated
from nomadpy.simulator.sequences.experience import violations
from nomadpy.simulator.sequences.steps import parse
from tests.support import selection

FIXED = (
    "system: stop& run",
    "sysbatch: purge& run",
    "system migrate: scale=0& run update",
    "service depends: block purge& update",
    "service depends: block update crash=0 unblock",
)


def problems(*texts):
    sequences = list(map(parse, texts))
    played = zip(sequences, simulated.simulate(sequences), strict=True)
    return [problem for pair in played for _, problem in violations(*pair)]


@pytest.mark.slow
@pytest.mark.seeded
@pytest.mark.parametrize("seed", selection.seeds(300 if selection.LONG else 1))
def test_a_random_sequence_keeps_every_property(seed):
    verdict = simulated.run_sequence_seed(seed)
    assert not verdict.violation, verdict


def test_sequences_that_found_bugs_keep_every_property():
    assert problems(*FIXED) == []


@pytest.mark.parametrize(
    ("sequence", "bug", "problem"),
    [
        ("service: move", (handover, "must_wait", lambda *_: False), "ran twice"),
        ("system: stop& run", (system_scheduler, "_predecessors", lambda *_: {}), "ran twice"),
        ("service migrate: update& move", (disk, "keeps_disk", lambda _: False), "lost data"),
        ("service: update", (simulated, "KILL_TIMEOUT_S", 0.5), "killed before its timeout"),
        (
            "sysbatch periodic: launch finish-all join",
            (new_evaluations, "_is_finished", lambda _: False),
            "finished work ran again",
        ),
        (
            "service depends: block stop& update",
            (waiting_groups, "_continues_earlier_version", lambda *_: True),
            "a stopped version started again",
        ),
        (
            "service depends: block update",
            (service_scheduler, "holds", lambda *_: waiting_groups.NOTHING),
            "started before its dependency",
        ),
    ],
)
def test_a_broken_build_is_caught(monkeypatch, sequence, bug, problem):
    assert problems(sequence) == []
    monkeypatch.setattr(*bug)
    assert problem in "\n".join(problems(sequence))
