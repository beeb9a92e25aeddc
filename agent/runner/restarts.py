"""Decide whether and when to restart a task that exited. Pure.

Follows Nomad's documented `restart` block: `attempts` restarts are allowed per `interval`. After that, mode `fail`
gives up and mode `delay` waits until the interval ends. Each delay gets up to 25% jitter.
"""

import msgspec

from nomadpy.agent.runner.events import WITHIN_POLICY
from nomadpy.hcl.durations import format_duration
from nomadpy.models.jobs.task import Task
from nomadpy.models.jobs.task_blocks import RestartPolicy
from nomadpy.runtime.entropy import Entropy

JITTER = 0.25

RESTART = "restart"
FAIL = "fail"
COMPLETE = "complete"


class RestartHistory(msgspec.Struct, frozen=True, kw_only=True):
    """Restart policy state. window_start_ns: wall-clock start of the current interval. count: exits within it."""

    window_start_ns: int = 0
    count: int = 0


class Verdict(msgspec.Struct, frozen=True, kw_only=True):
    """action: restart | fail | complete. A restart sets delay_ns and reason; a failure sets reason."""

    action: str
    history: RestartHistory
    delay_ns: int = 0
    reason: str = ""


def decide(
    policy: RestartPolicy,
    history: RestartHistory,
    *,
    now_ns: int,
    successful: bool,
    recoverable: bool,
    restart_on_success: bool,
    entropy: Entropy,
) -> Verdict:
    """Decide what happens after a task exits or fails to start.

    successful: exit code 0 and no signal. recoverable: False for a permanent start error.
    """
    if successful and not restart_on_success:
        return Verdict(action=COMPLETE, history=history)
    if policy.attempts == 0:
        return Verdict(action=FAIL, history=history, reason="Policy allows no restarts")
    if not recoverable:
        return Verdict(action=FAIL, history=history, reason="Error was unrecoverable")
    if abs(now_ns - history.window_start_ns) > policy.interval:
        history = RestartHistory(window_start_ns=now_ns)
    history = RestartHistory(window_start_ns=history.window_start_ns, count=history.count + 1)
    if history.count <= policy.attempts:
        delay = policy.delay + int(policy.delay * entropy.uniform(0.0, JITTER))
        return Verdict(action=RESTART, history=history, delay_ns=delay, reason=WITHIN_POLICY)
    if policy.mode == "delay":
        return Verdict(
            action=RESTART,
            history=history,
            delay_ns=max(history.window_start_ns + policy.interval - now_ns, 0),
            reason="Exceeded allowed attempts, applying a delay",
        )
    return Verdict(
        action=FAIL,
        history=history,
        reason=f"Exceeded allowed attempts {policy.attempts} in interval {format_duration(policy.interval)}"
        ' and mode is "fail"',
    )


def restarts_on_success(job_type: str, task: Task) -> bool:
    """Whether to restart after a successful exit. Service tasks and sidecars must keep running."""
    if task.lifecycle is None:
        return job_type not in ("batch", "sysbatch")
    return task.lifecycle.sidecar and task.lifecycle.hook != "poststop"
