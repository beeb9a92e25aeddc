"""Stop batch allocations that exceed their group's `max_run_duration`.

The clock starts when the allocation reaches the node, so it includes setup, waiting for other tasks, and agent
downtime. `shutdown_delay` and `kill_timeout` are additional. A changed limit takes effect immediately.
"""

from nomadpy.agent.hooks.base import AllocHook, HookedAlloc, HookState
from nomadpy.agent.task_env import group_of
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.event_loop.notifier import wait_at_most

REASON = "allocation exceeded max_run_duration"
"""The same description that Nomad uses."""


class MaxRunHook(AllocHook):
    """Stops the tasks gracefully when time runs out. `poststop` tasks do not run."""

    name = "max-run"

    def __init__(self, clock: Clock) -> None:
        self._clock = clock

    async def run(self, subject: HookedAlloc, state: HookState) -> None:  # noqa: ARG002
        """See Hook."""
        # The wall clock is read once, so that a jump neither ends nor extends the run.
        age_s = max(self._clock.now_ns() - subject.since_ns, 0) / 1_000_000_000
        started_s = self._clock.monotonic() - age_s
        while True:
            upcoming = subject.updates.upcoming
            limit_ns = group_of(subject.alloc).max_run_duration or 0
            left_s = round(started_s + limit_ns / 1_000_000_000 - self._clock.monotonic(), 6)
            if limit_ns and left_s <= 0:
                subject.complete(REASON)
                return
            await wait_at_most(upcoming, left_s if limit_ns else None)
