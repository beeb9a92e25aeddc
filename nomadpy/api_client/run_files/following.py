"""Follow a run's stdout with blocking requests, each of which can be repeated without losing or repeating output."""

import threading
from collections.abc import Callable, Generator
from functools import partial

from nomadpy.api_client.client import Client
from nomadpy.api_client.routes.runs import read_log
from nomadpy.models.jobs.run_outputs import FOLLOW_PAUSE_S, RunLog

WAIT_S = 25.0


def follow_stdout(
    retry: Callable[[Callable[[Client], RunLog]], RunLog],
    run_id: str,
    report: Callable[[RunLog], None],
    *,
    index: int | None = None,
    group: str = "",
    task: str = "",
) -> Generator[bytes]:
    """Yield the output until the run has finished. report: called with each piece that has a problem."""
    read = partial(read_log, index=index, group=group, task=task, wait_s=WAIT_S)
    log = RunLog(run_id=run_id, has_more=True)
    while not log.finished:
        if not log.has_more:
            threading.Event().wait(FOLLOW_PAUSE_S)
        log = retry(partial(read, run_id=log.run_id, cursor=log.cursor))
        if log.data:
            yield log.data
        if log.problem:
            report(log)
