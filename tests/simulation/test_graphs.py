"""Jobs that wait for each other, and dispatches that wait for their turn, under faults.

A failure names its seed; replay it with `./run sim --graphs --seeds SEED --log debug`, and add it to FAILED when it is fixed.
"""

from typing import Any

import pytest

from nomadpy.scheduler import service_scheduler, waiting_groups
from nomadpy.simulator.scenario import Verdict, run_seed
from tests.support import selection
from tests.support.simulation.seed_pool import run_seeds

# A dispatch token returned a job that a snapshot restore had removed.
FAILED: tuple[int, ...] = (4,)
SEEDS = selection.seeds(150 if selection.LONG else 1, failed=FAILED)


def _graphs(seed: int) -> Verdict:
    return run_seed(seed, graphs=True, trouble_s=20.0)


@pytest.mark.slow
@pytest.mark.seeded
def test_jobs_respect_dependencies_and_queue_limits_and_eventually_run() -> None:
    verdicts = run_seeds(_graphs, SEEDS)
    bad = [f"seed {v.seed}: {v.violation} (faults: {v.faults})" for v in verdicts if v.violation]
    assert not bad, "\n".join(bad)


@pytest.mark.parametrize("condition", ["complete", waiting_groups.PLACE])
def test_control_a_scheduler_that_does_not_wait_is_caught(
    condition: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """condition: the kind of wait that it ignores."""

    def ignore_holds(*arguments: Any) -> waiting_groups.Holds:
        result = waiting_groups.holds(*arguments)
        ignored = any(wait.condition == condition for wait in result.waits)
        return waiting_groups.NOTHING if ignored else result

    monkeypatch.setattr(service_scheduler, "holds", ignore_holds)
    violation = run_seed(1, graphs=True, trouble_s=12.0).violation
    expected = "run concurrently" if condition == waiting_groups.PLACE else "was placed before"
    assert expected in violation
