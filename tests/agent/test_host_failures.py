"""Real tasks run exactly once and leave nothing behind, on common host layouts and when any host operation fails."""

import subprocess
import sys

import pytest

from tests.support.host_layouts import LAYOUTS
from tests.support.selection import TESTS
from tests.support.step_faults.__main__ import DRIVERS

pytestmark = pytest.mark.real_time
COMBINED = "symlink-bind-noexec-umask"
RISKIEST = {
    "exec": r"error at start: rmdir|kill at start: (supervisor start|run program)",
    "raw_exec": r"timeout at start: run program|error at stop: rmdir in alloc_networks",
    "docker": r"timeout at start: POST in engine.create|error at stop: DELETE .* driver.destroy",
}


def run(module, *arguments):
    result = subprocess.run(
        [sys.executable, "-m", f"tests.support.{module}", *arguments],
        cwd=TESTS.parent,
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.parametrize(
    "layout",
    [pytest.param(name, marks=() if name == COMBINED else pytest.mark.long) for name in LAYOUTS],
)
def test_a_job_with_a_volume_is_deployed_updated_and_cleaned_up(layout):
    run("host_layouts", layout)


@pytest.mark.parametrize("driver", RISKIEST)
def test_a_task_runs_once_or_leaves_nothing_when_a_risky_step_fails(driver):
    run("step_faults", driver, "--only", RISKIEST[driver])


@pytest.mark.long
@pytest.mark.parametrize("phase", ["start", "restart", "restore", "stop"])
@pytest.mark.parametrize("driver", DRIVERS)
def test_a_task_runs_once_or_leaves_nothing_when_any_step_fails(driver, phase):
    run("step_faults", driver, "--only", f" at {phase}:")
