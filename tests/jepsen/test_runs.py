"""Real runs: clusters under faults are valid, mutated ones are invalid, and nothing leaks.

The kit has its own process and temporary directory, so that leftovers are visible and are cleaned up even if the test
is interrupted.
"""

import contextlib
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import IO

import msgspec
import pytest
from jepsen_style import suites
from jepsen_style.undo import Run

from nomadpy.demo.client import until
from nomadpy.demo.leftovers import is_alive, processes_of, remove_folder

RUN = Path(__file__).parents[2] / "jepsen-style" / "run.py"

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


class Kit:
    """The kit's command line. Its clusters are below `folder`, its runs in `store`."""

    def __init__(self, directory: Path) -> None:
        self.folder = directory
        self.store = directory / "store"
        self.environment = {**os.environ, "TMPDIR": str(directory), "PYTHONHASHSEED": "0"}

    @contextlib.contextmanager
    def started(self, *words: str) -> Iterator[subprocess.Popen[str]]:
        """Start the kit. Always stop it and clean up on exit."""
        command = [sys.executable, str(RUN), *words]
        process = subprocess.Popen(
            command,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            env=self.environment,
            start_new_session=True,
        )
        try:
            yield process
        finally:
            if process.poll() is None:
                process.terminate()
                try:
                    process.communicate(timeout=40)
                except subprocess.TimeoutExpired:
                    process.kill()
                    process.communicate()
            self.heal()

    def heal(self) -> str:
        """Clean up leftovers and return the output."""
        return subprocess.run(
            [sys.executable, str(RUN), "heal"],
            capture_output=True,
            text=True,
            check=True,
            env=self.environment,
        ).stdout

    def run(self, *words: str, timeout_s: float = 240.0) -> subprocess.CompletedProcess[str]:
        """Run the kit to completion."""
        with self.started(*words, "--out", str(self.store)) as process:
            out, _ = process.communicate(timeout=timeout_s)
        return subprocess.CompletedProcess(words, process.returncode, out)

    def results(self) -> dict[str, object]:
        """The verdicts of the latest run by checker."""
        decoded = msgspec.json.decode((self.store / "latest" / "results.json").read_bytes())
        return {r["checker"]: r["valid"] for r in decoded["results"]}

    def leftovers(self) -> list[str]:
        """Return leftover cluster directories, undo notes and processes."""
        notes = self.folder / f"nomadpy-jepsen-{os.getuid()}"
        leftovers = [p.name for p in self.folder.glob("nomadpy-jepsen-*") if p != notes]
        return [*leftovers, *(p.name for p in notes.glob("*.json"))]


@pytest.fixture
def kit() -> Iterator[Kit]:
    """A kit with an empty directory. pytest's paths are too long for Unix sockets."""
    directory = Path(tempfile.mkdtemp(prefix="kit-"))
    yield Kit(directory)
    remove_folder(directory)


@pytest.mark.rotating(12)
def test_registers_are_linearizable_while_leaders_are_killed(kit: Kit) -> None:
    done = kit.run("--nemesis", "kill-leader", "--time-limit", "20")
    assert done.returncode == 0, done.stdout
    assert set(kit.results().values()) == {True}
    page = (kit.store / "latest" / "report.html").read_text()
    assert "kill-leader server-" in page
    assert "leads" in page
    assert "term 2" in page
    assert kit.leftovers() == []


@pytest.mark.rotating(12)
def test_a_server_that_answers_reads_without_asking_the_leader_is_detected(kit: Kit) -> None:
    # Without faults a follower is seldom behind: 1,100 reads were once too few.
    done = kit.run("--mutation", "stale-reads", "--time-limit", "20", "--liveness", "2")
    assert done.returncode == 1, done.stdout
    assert kit.results()["register"] is False
    assert "was returned to a request that began after" in done.stdout
    assert "BROKEN ON PURPOSE" in (kit.store / "latest" / "server-1.log").read_text()
    assert "around the violation" in (kit.store / "latest" / "report.html").read_text()


@pytest.mark.rotating(12)
def test_warm_runs_have_one_result_while_leaders_nodes_and_workers_are_killed(kit: Kit) -> None:
    faults = ("--workload", "warm-runs", "--nemesis", "kill-leader,kill-agent,worker-kill")
    done = kit.run(*faults, "--time-limit", "35", "--liveness", "4")
    assert done.returncode == 0, done.stdout
    assert kit.results()["warm-runs"] is True
    assert kit.leftovers() == []


def _wait_for_fault(output: IO[str]) -> None:
    for line in output:
        if ": server-" in line or "-/->" in line:
            return
    raise AssertionError("the kit ended before any fault")


def _cluster(kit: Kit) -> tuple[Path, list[int], list[str]]:
    """Return the cluster's directory, PIDs and network namespaces."""
    [note] = kit.folder.glob("nomadpy-jepsen-*/*.json")
    entries = msgspec.json.decode(note.read_bytes(), type=Run).entries
    [directory] = [Path(e.name) for e in entries if e.kind == "folder"]
    return directory, processes_of(directory), [e.name for e in entries if e.kind == "netns"]


# Pauses leave processes that do not respond to SIGTERM; partitions leave namespaces.
_FAULTS = "combined,pause,partition"


@pytest.mark.rotating(12)
def test_heal_cleans_up_after_a_killed_kit(kit: Kit) -> None:
    with kit.started(
        "--nemesis", _FAULTS, "--time-limit", "120", "--out", str(kit.store)
    ) as process:
        assert process.stdout is not None
        _wait_for_fault(process.stdout)
        process.kill()
        process.wait()
        directory, pids, namespaces = _cluster(kit)
        assert len(pids) >= 3
        assert all(Path(f"/run/netns/{name}").exists() for name in namespaces)
        output = kit.heal()
        assert f"folder {directory}" in output
        assert not directory.exists()
        assert [pid for pid in pids if is_alive(pid)] == []
        assert not any(Path(f"/run/netns/{name}").exists() for name in namespaces)
        assert kit.leftovers() == []
        assert kit.heal() == "cleaned up 0 resources\n"


@pytest.mark.rotating(12)
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_an_interrupted_kit_leaves_nothing(kit: Kit, number: signal.Signals) -> None:
    with kit.started(
        "--nemesis", "pause-majority", "--time-limit", "120", "--out", str(kit.store)
    ) as process:
        assert process.stdout is not None
        _wait_for_fault(process.stdout)
        _, pids, _ = _cluster(kit)
        process.send_signal(number)
        # A second signal does not interrupt the cleanup.
        process.send_signal(signal.SIGINT)
        out, _ = process.communicate(timeout=60)
        assert process.returncode == 3, out
        assert "interrupted" in out
        until(lambda: not any(map(is_alive, pids)), seconds=5, what="the end of all nodes")
        assert kit.leftovers() == []


def test_closed_output_pipe_is_not_a_failure(kit: Kit) -> None:
    for _ in range(3):
        done = subprocess.run(
            ["sh", "-c", f"{sys.executable} {RUN} --list | head -n 1"],
            capture_output=True,
            text=True,
            env=kit.environment,
        )
        assert done.stdout == "workloads\n"
        assert done.stderr == ""


@pytest.mark.rotating(12)
def test_kit_runs_simulator_seeds(kit: Kit) -> None:
    with kit.started("sim", "--seeds", "1-2", "--servers", "3") as process:
        out, _ = process.communicate(timeout=300)
    assert process.returncode == 0, out
    assert "0 bad of 2 seeds" in out


@pytest.mark.rotating(6)
@pytest.mark.parametrize(
    "plan", suites.SUITES["ci"], ids=lambda plan: f"{plan.workload}-{plan.nemeses}"
)
def test_cluster_survives_each_run_of_the_ci_suite(kit: Kit, plan: suites.Plan) -> None:
    """Without root, runs that need it are skipped and their verdict is unknown."""
    faults = ("--workload", plan.workload, "--nemesis", plan.nemeses)
    done = kit.run(*faults, "--time-limit", str(plan.seconds), timeout_s=300)
    assert done.returncode in ((0,) if os.geteuid() == 0 else (0, 2)), done.stdout
    assert kit.leftovers() == []


@pytest.mark.long
@pytest.mark.parametrize("workload", ["register", "survive"])
@pytest.mark.parametrize(
    "nemeses",
    [
        "rotate-ca",
        "revoke-leader,revoke-agent",
        "address-leader,address-agent",
        "upgrade-downgrade",
    ],
)
def test_lifecycle_operations_keep_histories_linearizable_and_tasks_running(kit, workload, nemeses):
    # The schedule fits one fault of each kind, and the run lasts until they finish.
    limit = "22" if "," in nemeses else "10"
    faults = ("--workload", workload, "--nemesis", nemeses, "--time-limit", limit)
    done = kit.run(*faults, "--rate", "40", "--concurrency", "4", timeout_s=900)
    assert done.returncode == 0, done.stdout
    verdicts = msgspec.json.decode((kit.store / "latest" / "results.json").read_bytes())
    facts = {result["checker"]: result["facts"] for result in verdicts["results"]}
    assert set(facts["faults"]["struck"]) == set(nemeses.split(","))
    if workload == "survive":
        assert facts["survive"]["on_down_nodes"] == 0
    assert kit.leftovers() == []


@pytest.mark.long
def test_a_deploy_during_a_drain_loses_no_write_and_leaks_nothing(kit):
    faults = ("--workload", "stack", "--nemesis", "pair-deploy-during-drain", "--time-limit", "5")
    done = kit.run(*faults, "--concurrency", "3", timeout_s=900)
    assert done.returncode == 0, done.stdout
    assert kit.leftovers() == []


@pytest.mark.long
def test_certificates_from_joining_and_rotation_survive_a_power_failure(kit):
    faults = ("--nemesis", "power-all,rotate-ca", "--time-limit", "22")
    done = kit.run(*faults, "--rate", "40", "--liveness", "4", timeout_s=900)
    assert done.returncode == 0, done.stdout


@pytest.mark.long
def test_a_suite_ends_with_a_table_of_verdicts(kit: Kit) -> None:
    done = kit.run("test-all", "--suite", "smoke", timeout_s=300)
    assert done.returncode == 0, done.stdout
    table = done.stdout.partition("\nverdict ")[2].splitlines()[1:]
    assert len(table) >= len(suites.SUITES["smoke"])
    for line, plan in zip(table, suites.SUITES["smoke"], strict=False):
        assert line.startswith("valid "), done.stdout
        assert plan.workload in line
    assert kit.leftovers() == []
