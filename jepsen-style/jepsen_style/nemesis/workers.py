"""Kill the processes of warm workers."""

import contextlib
import os
import signal

from jepsen_style.nemesis.base import Nemesis, NothingToStrikeError
from nomadpy.faults.task_processes import live_tasks
from nomadpy.models.jobs.workers import JOB_SUFFIX
from nomadpy.runtime.entropy import Entropy


class KillWorkers(Nemesis):
    """Sends SIGKILL to some or all of the workload's warm workers."""

    def begin(self, source: Entropy) -> str:
        workload = self.cluster.workload
        tasks = live_tasks(workload.prefix) if workload else []
        workers = [task for task in tasks if task.job.endswith(JOB_SUFFIX)]
        if not workers:
            raise NothingToStrikeError("no warm workers are running; use --workload warm-runs")
        source.shuffle(workers)
        victims = workers[: source.choice(range(len(workers))) + 1]
        for victim in victims:
            with contextlib.suppress(ProcessLookupError):
                os.kill(victim.pid, signal.SIGKILL)
        return f"workers {', '.join(victim.alloc[:8] for victim in victims)}"

    def end(self) -> None:
        """Do nothing, because their nodes restart them."""
