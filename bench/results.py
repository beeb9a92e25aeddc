"""Measure the memory, snapshots and lookups of a state with many small results.

python -m bench.results [--results 1000000] [--memory-mb 2048]

One state machine applies real log entries: each run of a warm worker has a random ID, idempotency key and request ID, one
parameter and about 60 bytes of output. The leader's plan archives them. There is no Raft, disk or HTTP, except that the
snapshot is written to a temporary file. A new process then loads that file, as after a restart, and this one restores it
through the log, as `operator snapshot restore` does. The process fails if it needs more address space than --memory-mb.
Exits with 1 if a result is missing or wrong.
"""

import argparse
import asyncio
import concurrent.futures
import hashlib
import multiprocessing
import random
import resource
import statistics
import sys
import tempfile
import time
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

from nomadpy.feature_state.registry import SCHEMA
from nomadpy.fsm import commands, formats
from nomadpy.fsm.apply import StateMachine
from nomadpy.fsm.codec import encode_entry
from nomadpy.models.jobs.run import RunRequest
from nomadpy.runtime.errors import NomadError
from nomadpy.server.workloads.runs.history import Listing, list_runs
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.store import StateStore
from nomadpy.state.persistence import persist
from nomadpy.state.schema import RUN_SEGMENTS, RUNS
from nomadpy.state.tables import run_limits, runs
from tests.support.fsm import warm_results
from tests.support.fsm.fsm_samples import START_NS, node

JOB = ("default", "embed")
_AT_ONCE = 50
_SAMPLES = 1000
_ENTRY_NS = 2_000_017
"""About 500 runs a second."""
_PART_BYTES = 1 << 20


class Expected(NamedTuple):
    """One run's random values."""

    run_id: str
    key: str
    stdout: str


class Log:
    """Applies commands to a state machine, and times them."""

    def __init__(self) -> None:
        self.store = StateStore(SCHEMA)
        self.machine = StateMachine(self.store)
        self.archive_ms: list[float] = []

    def apply(self, command: commands.Command, request_id: str = "") -> None:
        """Raises NomadError if the command is rejected."""
        index = self.store.index + 1
        now_ns = START_NS + index * _ENTRY_NS
        data = encode_entry(commands.Entry(request_id=request_id, now_ns=now_ns, command=command))
        started_s = time.process_time()
        result = self.machine.apply(index, data)
        if isinstance(command, commands.RunsArchive):
            self.archive_ms.append((time.process_time() - started_s) * 1000)
        if isinstance(result, NomadError):
            raise result


def _expected(number: int) -> Expected:
    rng = random.Random(number)
    stdout = f'{{"label": "class-{rng.randrange(100)}", "score": {rng.random()}, "n": {number}}}'
    return Expected(_uuid(rng), _uuid(rng), stdout)


def _uuid(rng: random.Random) -> str:
    return str(uuid.UUID(int=rng.getrandbits(128), version=4))


def _fill(log: Log, count: int) -> None:
    log.apply(commands.ClusterMetadataSet(cluster_id="c", log_format=formats.HIGHEST))
    log.apply(commands.NodeRegister(node=node(warm_results.NODE_ID)))
    for command in warm_results.add_job(JOB):
        log.apply(command)
    started_s = time.process_time()
    upkeep_s = 0.0
    for first in range(0, count, _AT_ONCE):
        outcomes = []
        for number in range(first, min(first + _AT_ONCE, count)):
            run = _expected(number)
            digest = hashlib.sha256(run.key.encode()).hexdigest()
            start = warm_results.start(
                JOB,
                run.run_id,
                request=RunRequest(meta={"n": str(number)}),
                idempotency_key=run.key,
                fingerprint=digest[:32],
            )
            log.apply(start, request_id=digest[28:])
            outcomes.append(warm_results.outcome(JOB, run.run_id, run.stdout))
        log.apply(warm_results.report(*outcomes))
        if first % (10 * _AT_ONCE) == 0:
            upkeep_s -= time.process_time()
            for command in warm_results.upkeep(log.store.snapshot()):
                log.apply(command)
            upkeep_s += time.process_time()
    total_s = time.process_time() - started_s
    print(
        f"CPU per result: {total_s / count * 1e6:.0f} us, {upkeep_s / count * 1e6:.0f} to archive"
    )
    if log.archive_ms:
        median_ms = statistics.median(log.archive_ms)
        print(f"applying one archive entry: {median_ms:.1f} ms, at most {max(log.archive_ms):.1f}")


def _count_wrong(state: Snapshot, samples: list[Expected]) -> int:
    wrong = 0
    for expected in samples:
        row = state.run(expected.run_id)
        is_right = row is not None and row.run.instances[0].tasks[0].stdout == expected.stdout
        if not is_right or runs.with_key(state, JOB, expected.key, None) != row:
            wrong += 1
    return wrong


def _time_reads(state: Snapshot, samples: list[Expected]) -> None:
    def page(run: Expected) -> object:
        row = state.run(run.run_id)
        start = (row.run.create_index, run.run_id) if row else None
        return asyncio.run(list_runs(state, Listing(job=JOB, limit=101, start=start)))

    reads: dict[str, Callable[[Expected], object]] = {
        "lookup by ID": lambda run: state.run(run.run_id),
        "lookup by key": lambda run: runs.with_key(state, JOB, run.key, None),
        "lookup of a new key": lambda run: runs.with_key(state, JOB, run.run_id, None),
        "a page of 100": page,
    }
    for name, read in reads.items():
        started_s = time.process_time()
        for run in samples:
            read(run)
        print(f"{name}: {(time.process_time() - started_s) / len(samples) * 1000:.3f} ms")


def _peak_mb() -> int:
    """Unlike `ru_maxrss`, this is not inherited from the parent process."""
    status = Path("/proc/self/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) >> 10


def _parts(path: Path) -> Iterator[bytes]:
    with path.open("rb") as file:
        while part := file.read(_PART_BYTES):
            yield part


def _write(path: Path, chunks: Iterator[bytes]) -> None:
    with path.open("wb") as file:
        file.writelines(chunks)


def _restart(path: Path, samples: list[Expected]) -> int:
    log = Log()
    started_s = time.process_time()
    log.machine.restore(_parts(path))
    used_s = time.process_time() - started_s
    print(f"restart: {used_s:.1f} s of CPU, peak RSS {_peak_mb()} MiB", flush=True)
    return _count_wrong(log.store.snapshot(), samples)


def _restore(log: Log, path: Path) -> None:
    _write(path, persist.write(log.store.snapshot()))
    started_s = time.process_time()
    digest = hashlib.sha256()
    parts = 0
    for part in _parts(path):
        log.apply(commands.RestorePart(restore_id="r", number=parts, data=part))
        digest.update(part)
        parts += 1
    log.apply(commands.Restore(restore_id="r", parts=parts, sha256=digest.hexdigest()))
    used_s = time.process_time() - started_s
    print(f"restore through the log: {used_s:.1f} s of CPU, peak RSS {_peak_mb()} MiB")


def main() -> int:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--results", type=int, default=1_000_000)
    parser.add_argument("--memory-mb", type=int, default=2048)
    options = parser.parse_args()
    resource.setrlimit(resource.RLIMIT_AS, (options.memory_mb << 20,) * 2)
    log = Log()
    _fill(log, options.results)
    state = log.store.snapshot()
    print(
        f"{options.results} results: {len(state.rows(RUNS))} rows, and {len(state.rows(RUN_SEGMENTS))} segments that "
        f"count as {run_limits.archived_bytes(state, JOB) >> 20} MiB; peak RSS {_peak_mb()} MiB"
    )
    numbers = random.Random(0).sample(range(options.results), min(_SAMPLES, options.results))
    samples = list(map(_expected, numbers))
    _time_reads(state, samples)
    wrong = _count_wrong(state, samples)
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "snapshot")
        started_s = time.process_time()
        _write(path, log.machine.snapshot()())
        print(
            f"snapshot: {path.stat().st_size >> 20} MiB in {time.process_time() - started_s:.1f} s of CPU, "
            f"peak RSS {_peak_mb()} MiB",
            flush=True,
        )
        with concurrent.futures.ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as new:
            wrong += new.submit(_restart, path, samples).result()
        _restore(log, path)
    wrong += _count_wrong(log.store.snapshot(), samples)
    print(f"{wrong} of {3 * len(samples)} checked results are missing or wrong")
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
