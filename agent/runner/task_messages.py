"""Events and instructions of the task state machine. Pure values."""

import msgspec

from nomadpy.agent.drivers.base import DriverNetwork, ExitResult, TaskHandle
from nomadpy.models.allocations.allocation import TaskEvent

# -- events in ------------------------------------------------------------------------------------


class Allowed(msgspec.Struct, frozen=True):
    """The group's lifecycle order allows the task to start."""


class Prepared(msgspec.Struct, frozen=True):
    """Directories, environment and credentials are ready."""


class PrepareFailed(msgspec.Struct, frozen=True, kw_only=True):
    """Setup failed. by_driver: the driver failed, which counts as a start attempt."""

    message: str
    recoverable: bool
    by_driver: bool = False


class Launched(msgspec.Struct, frozen=True, kw_only=True):
    """The driver started the task. network: its address, or None for the host network."""

    handle: TaskHandle
    network: DriverNetwork | None = None


class LaunchFailed(msgspec.Struct, frozen=True, kw_only=True):
    """The driver failed to start the task. remains: its cleanup failed too, so something may be left."""

    message: str
    recoverable: bool
    remains: bool = False


class Recovered(msgspec.Struct, frozen=True, kw_only=True):
    """The driver reattached to a task that an earlier agent process started."""

    handle: TaskHandle


class RecoverFailed(msgspec.Struct, frozen=True, kw_only=True):
    """The driver no longer knows the task. remains: see LaunchFailed."""

    message: str
    remains: bool = False


class Exited(msgspec.Struct, frozen=True, kw_only=True):
    """The task exited."""

    result: ExitResult


class StopFailed(msgspec.Struct, frozen=True, kw_only=True):
    """The driver failed to stop the task. temporary: the same request may succeed later."""

    message: str
    temporary: bool = False


class TimerFired(msgspec.Struct, frozen=True):
    """The last `StartTimer` delay has elapsed."""


class Kill(msgspec.Struct, frozen=True, kw_only=True):
    """Stop the task permanently. reason: shown to users, if set. no_delay: skip the shutdown delay.

    failed: mark the task as failed.
    """

    reason: str = ""
    no_delay: bool = False
    failed: bool = False


class Restart(msgspec.Struct, frozen=True, kw_only=True):
    """Stop the task and start it again. revive: restart it even if it is already dead.

    failed: applies only to a running task, and counts as a failure for the restart policy. Otherwise the policy is
    bypassed. by_user: an operator requested it.
    """

    reason: str
    revive: bool = False
    failed: bool = False
    by_user: bool = False


class Signal(msgspec.Struct, frozen=True, kw_only=True):
    """Send the running task a signal by name. reason: for its event."""

    signal: str
    reason: str = ""


class ReadyToStop(msgspec.Struct, frozen=True):
    """The `before_stop` hooks have finished or timed out."""


class Note(msgspec.Struct, frozen=True, kw_only=True):
    """A task event to record."""

    event: TaskEvent


Event = (
    Allowed
    | Prepared
    | PrepareFailed
    | Launched
    | LaunchFailed
    | Recovered
    | RecoverFailed
    | Exited
    | StopFailed
    | TimerFired
    | Kill
    | Restart
    | Signal
    | ReadyToStop
    | Note
)


# -- instructions out -----------------------------------------------------------------------------


class Prepare(msgspec.Struct, frozen=True):
    """Set up the task; reply with Prepared or PrepareFailed."""


class CancelPrepare(msgspec.Struct, frozen=True):
    """Cancel setup and undo it; no reply."""


class Launch(msgspec.Struct, frozen=True):
    """Start the task with its driver; reply with Launched or LaunchFailed."""


class Recover(msgspec.Struct, frozen=True, kw_only=True):
    """Reattach to the task; reply with Recovered or RecoverFailed. handle: None if its start was interrupted."""

    handle: TaskHandle | None


class Watch(msgspec.Struct, frozen=True):
    """Wait for the task to exit; reply with Exited."""


class BeforeStop(msgspec.Struct, frozen=True):
    """Run the `before_stop` hooks; reply with ReadyToStop."""


class SendSignal(msgspec.Struct, frozen=True, kw_only=True):
    """Send a signal through the driver; no reply."""

    signal: str


class Stop(msgspec.Struct, frozen=True, kw_only=True):
    """Stop the task through the driver; reply with Exited or StopFailed."""

    signal: str
    timeout_ns: int


class StartTimer(msgspec.Struct, frozen=True, kw_only=True):
    """Reply with TimerFired after the delay. Replaces any running timer."""

    delay_ns: int


class CancelTimer(msgspec.Struct, frozen=True):
    """Cancel the running timer."""


class Discard(msgspec.Struct, frozen=True):
    """Remove the exited task from its driver and undo its hooks. Completes before any later instruction."""


Instruction = (
    Prepare
    | CancelPrepare
    | Launch
    | Recover
    | Watch
    | BeforeStop
    | SendSignal
    | Stop
    | StartTimer
    | CancelTimer
    | Discard
)
