"""Verify and time a job graph with failures and retries, and a dispatch queue, using real processes.

python -m bench.dependencies [--jobs 50] [--dispatches 1000] [--at-once 5] [--seed 1]

Every task logs its start and exit to a shared journal, so the checks do not rely on what the servers report.
"""

import argparse
import os
import random
import shlex
import tempfile
import time
from pathlib import Path
from typing import Any

import msgspec

from bench.start import DevAgent
from nomadpy.demo.client import ApiClient, until

SECOND = 1_000_000_000
WAIT_S = 1800.0


class Step(msgspec.Struct, frozen=True):
    """A job in the graph. needs: its dependencies. failures: how many runs fail before it succeeds or runs out of attempts."""

    job_id: str
    needs: tuple[str, ...]
    failures: int
    attempts: int

    @property
    def fails_permanently(self) -> bool:
        """Whether the job fails permanently."""
        return self.failures > self.attempts


class Journal:
    """The lines that tasks write."""

    def __init__(self, path: Path) -> None:
        self.path = path
        path.touch()

    def lines(self) -> list[list[str]]:
        """Return the words of each line, in write order."""
        return [line.split() for line in self.path.read_text().splitlines()]


def plan_graph(jobs: int, seed: int) -> list[Step]:
    """Each job depends on up to three earlier ones. A quarter need retries, and one in sixteen fails permanently."""
    rng = random.Random(seed)
    steps: list[Step] = []
    for number in range(jobs):
        earlier = [step.job_id for step in steps[-10:]]
        needs = rng.sample(earlier, min(len(earlier), rng.choice((0, 1, 1, 2, 3))))
        roll = rng.random()
        failures, attempts = (9, 1) if roll < 1 / 16 else (rng.choice((1, 2)), 2)
        if roll > 1 / 16 + 1 / 4:
            failures = 0
        steps.append(Step(f"step-{number:03}", tuple(sorted(needs)), failures, attempts))
    return steps


def run_graph(api: ApiClient, journal: Journal, steps: list[Step]) -> float:
    """Register the jobs in reverse order, and return the seconds until all finish. Raises AssertionError."""
    started_at = time.monotonic()
    for step in reversed(steps):
        api.put("/v1/jobs", {"Job": _step_job(step, journal.path)})
    names = {step.job_id for step in steps}

    def is_finished() -> bool:
        stubs = [stub for stub in api.get("/v1/jobs") if stub["ID"] in names]
        return len(stubs) == len(names) and all(stub["Status"] == "dead" for stub in stubs)

    until(is_finished, seconds=WAIT_S, what="the end of the graph", every_s=0.5)
    elapsed_s = time.monotonic() - started_at
    check_graph(journal, steps)
    return elapsed_s


def check_graph(journal: Journal, steps: list[Step]) -> None:
    """Assert that exactly the runnable jobs ran, after their dependencies and with the expected retries."""
    finished: set[str] = set()
    runs: dict[str, int] = {}
    needs = {step.job_id: step.needs for step in steps}
    for word, job_id in journal.lines():
        if word == "begin":
            early = [dependency for dependency in needs[job_id] if dependency not in finished]
            assert not early, f"{job_id} began before the end of {early}"
            runs[job_id] = runs.get(job_id, 0) + 1
        elif word == "end":
            finished.add(job_id)
    good: set[str] = set()
    for step in steps:
        reachable = good.issuperset(step.needs)
        if reachable and not step.fails_permanently:
            good.add(step.job_id)
        expected = min(step.failures, step.attempts) + 1 if reachable else 0
        assert runs.get(step.job_id, 0) == expected, (step, runs.get(step.job_id, 0))
    assert finished == good, sorted(finished ^ good)


def run_dispatches(api: ApiClient, journal: Journal, count: int, concurrency: int) -> float:
    """Dispatch a job `count` times, and return the seconds until all finish. Raises AssertionError."""
    script = (
        'echo "begin $NOMAD_META_number" >> {0}; sleep 0.05; echo "end $NOMAD_META_number" >> {0}'
    )
    job = _job("queue", script.format(shlex.quote(str(journal.path))))
    job["ParameterizedJob"] = {"MetaRequired": ["number"], "MaxRunning": concurrency}
    api.put("/v1/jobs", {"Job": job})
    started_at = time.monotonic()
    for number in range(count):
        api.put("/v1/job/queue/dispatch", {"Meta": {"number": str(number)}})

    def is_finished() -> bool:
        children = api.get("/v1/job/queue/summary")["Children"]
        return bool(children["Dead"] == count)

    until(is_finished, seconds=WAIT_S, what="the end of the dispatches", every_s=0.5)
    elapsed_s = time.monotonic() - started_at
    check_queue(journal, count, concurrency)
    return elapsed_s


def check_queue(journal: Journal, count: int, concurrency: int) -> None:
    """Assert that each dispatch ran once, roughly in order, and at most `concurrency` at a time."""
    running: set[int] = set()
    start_order: list[int] = []
    for word, text in journal.lines():
        number = int(text)
        if word == "begin":
            running.add(number)
            start_order.append(number)
            assert len(running) <= concurrency, f"{sorted(running)} ran together"
        else:
            running.remove(number)
    assert sorted(start_order) == list(range(count)), (
        f"{len(start_order)} runs of {count} dispatches"
    )
    assert not running
    # Admitted dispatches start concurrently.
    max_displacement = max(abs(position - number) for position, number in enumerate(start_order))
    assert max_displacement < concurrency, f"a dispatch ran {max_displacement} places from its own"


def _step_job(step: Step, journal: Path) -> dict[str, Any]:
    file, name = shlex.quote(str(journal)), step.job_id
    script = (
        f'echo "begin {name}" >> {file}; runs=$(grep -c "begin {name}" {file}); '
        f'if [ "$runs" -le {step.failures} ]; then echo "fail {name}" >> {file}; exit 1; fi; '
        f'echo "end {name}" >> {file}'
    )
    job = _job(name, script)
    job["DependsOn"] = [{"Job": other} for other in step.needs]
    job["TaskGroups"][0]["ReschedulePolicy"] = {
        "Attempts": step.attempts,
        "Interval": 3600 * SECOND,
        "Delay": 5 * SECOND,
        "DelayFunction": "constant",
        "Unlimited": False,
    }
    return job


def _job(name: str, script: str) -> dict[str, Any]:
    task = {
        "Name": "main",
        "Driver": "raw_exec",
        "Config": {"command": "/bin/sh", "args": ["-c", script]},
        "Resources": {"CPU": 20, "MemoryMB": 16},
        "LogConfig": {"MaxFiles": 1, "MaxFileSizeMB": 1},
    }
    group = {
        "Name": "main",
        "RestartPolicy": {"Attempts": 0, "Mode": "fail"},
        "EphemeralDisk": {"SizeMB": 10},
        "Tasks": [task],
    }
    return {"ID": name, "Type": "batch", "TaskGroups": [group]}


def main() -> None:
    """Run both workloads on a new dev agent."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, default=50)
    parser.add_argument("--dispatches", type=int, default=1000)
    parser.add_argument("--at-once", type=int, default=5)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        agent = DevAgent(directory, dict(os.environ))
        try:
            agent.seconds_until(
                "/v1/nodes", lambda nodes: any(node["Status"] == "ready" for node in nodes or ())
            )
            api = ApiClient(agent.address)
            steps = plan_graph(options.jobs, options.seed)
            elapsed_s = run_graph(api, Journal(directory / "graph"), steps)
            retried = sum(0 < step.failures <= step.attempts for step in steps)
            failed = sum(step.fails_permanently for step in steps)
            print(
                f"graph of {len(steps)} jobs, {retried} with retries and {failed} that fail permanently: exact, {elapsed_s:.1f} s"
            )
            elapsed_s = run_dispatches(
                api, Journal(directory / "queue"), options.dispatches, options.at_once
            )
            print(
                f"{options.dispatches} dispatches, {options.at_once} at a time: exact, {elapsed_s:.1f} s"
            )
        finally:
            agent.stop()


if __name__ == "__main__":
    main()
