"""Tell a broken worker from one that got bad inputs. Pure.

Failures alone prove nothing, so a worker is broken only if it keeps failing where others succeed. It gets a strike when a
run that it failed succeeds on another worker, and when it fails again after others have succeeded several times in a row.
One success clears its record, so it is the first choice for new runs. Between failures it pauses, because a worker that
fails immediately would otherwise take the whole queue.
"""

from msgspec.structs import replace

from nomadpy.models.jobs.workers import Suspicion, Worker
from nomadpy.runtime.units import SECOND

MIN_FAILURES = 5
MIN_STRIKES = 3
_SUCCESSES_PER_STRIKE = 3
_FAILURES_BEFORE_PAUSE = 2
_LONGEST_PAUSE_DOUBLINGS = 4
"""The pause doubles with each failure, from 1 second to 16."""
_REMEMBERED_RUNS = 20


def after_failure(worker: Worker, run_id: str, now_ns: int) -> Worker:
    """Return a worker that is the first to have failed a run."""
    before = worker.suspicion or Suspicion(failures=0, run_ids=(), time_ns=0)
    suspicion = replace(
        before,
        failures=before.failures + 1,
        run_ids=(*before.run_ids, run_id)[-_REMEMBERED_RUNS:],
        time_ns=now_ns,
    )
    if suspicion.successes_elsewhere >= _SUCCESSES_PER_STRIKE:
        suspicion = replace(suspicion, strikes=suspicion.strikes + 1, successes_elsewhere=0)
    worker = replace(worker, suspicion=suspicion)
    if suspicion.failures >= MIN_FAILURES and suspicion.strikes >= MIN_STRIKES and not worker.fault:
        fault = f"failed {suspicion.failures} runs in a row while other workers succeeded"
        return replace(worker, fault=fault)
    return worker


def after_success_elsewhere(suspicion: Suspicion, run_id: str) -> Suspicion:
    """Return a worker's record after another worker has succeeded."""
    return replace(
        suspicion,
        successes_elsewhere=min(suspicion.successes_elsewhere + 1, _SUCCESSES_PER_STRIKE),
        strikes=suspicion.strikes + 1 if run_id in suspicion.run_ids else suspicion.strikes,
    )


def after_failure_elsewhere(suspicion: Suspicion, run_id: str) -> Suspicion | None:
    """Return a worker's record after another worker has failed. A run that both have failed no longer counts."""
    run_ids = tuple(other for other in suspicion.run_ids if other != run_id)
    failures = suspicion.failures - (len(suspicion.run_ids) - len(run_ids))
    if not failures:
        return None
    return replace(suspicion, failures=failures, run_ids=run_ids, successes_elsewhere=0)


def is_pausing(worker: Worker, now_ns: int) -> bool:
    """Whether a worker leaves new runs to those without failures, if there are any."""
    suspicion = worker.suspicion
    if suspicion is None or suspicion.failures < _FAILURES_BEFORE_PAUSE:
        return False
    if suspicion.successes_elsewhere >= _SUCCESSES_PER_STRIKE:
        return False
    doublings = min(suspicion.failures - _FAILURES_BEFORE_PAUSE, _LONGEST_PAUSE_DOUBLINGS)
    return 0 <= now_ns - suspicion.time_ns < SECOND << doublings
