"""Events and instructions of the task state machine. Pure values."""

from __future__ import annotations

import msgspec

from nomadpy.agent.drivers.base import DriverNetwork, ExitResult, TaskHandle
from nomadpy.models.allocation import TaskEvent

# -- events in ------------------------------------------------------------------------------------


class Allowed(msgspec.Struct, frozen=True):
    """Its turn in the group's order has come."""


class Prepared(msgspec.Struct, frozen=True):
    """Directories, environment and credentials are there."""


class PrepareFailed(msgspec.Struct, frozen=True, kw_only=True):
    """They are not. by_driver: it was the driver that could not, which counts as an attempt to start."""

    message: str
    recoverable: bool
    by_driver: bool = False


class Launched(msgspec.Struct, frozen=True, kw_only=True):
    """The driver started it. network: where it answers, None for the host's network."""

    handle: TaskHandle
    network: DriverNetwork | None = None


class LaunchFailed(msgspec.Struct, frozen=True, kw_only=True):
    """The driver could not, and left nothing behind."""

    message: str
    recoverable: bool


class Recovered(msgspec.Struct, frozen=True, kw_only=True):
    """The driver holds the task of an earlier agent process again."""

    handle: TaskHandle


class RecoverFailed(msgspec.Struct, frozen=True, kw_only=True):
    """The driver does not know it any more."""

    message: str


class Exited(msgspec.Struct, frozen=True, kw_only=True):
    """The task ended."""

    result: ExitResult


class StopFailed(msgspec.Struct, frozen=True, kw_only=True):
    """The driver could not stop it; the shell goes on trying."""

    message: str


class TimerFired(msgspec.Struct, frozen=True):
    """The delay of the last `StartTimer` is over."""


class Kill(msgspec.Struct, frozen=True, kw_only=True):
    """End it for good. reason: shown to users; "" says nothing. no_delay: do not hold the signal back.

    failed: the task has failed, and did not just end."""

    reason: str = ""
    no_delay: bool = False
    failed: bool = False


class Restart(msgspec.Struct, frozen=True, kw_only=True):
    """End it and start it again. revive: also when it is dead already.

    failed: only what runs, and its end counts as a failure for the restart policy; else that is not asked.
    """

    reason: str
    revive: bool = False
    failed: bool = False


class Signal(msgspec.Struct, frozen=True, kw_only=True):
    """Send the running task a signal by name. reason: for its event."""

    signal: str
    reason: str = ""


class ReadyToStop(msgspec.Struct, frozen=True):
    """Hooks have done what comes before a stop, or their time is over."""


class Note(msgspec.Struct, frozen=True, kw_only=True):
    """Something for the task's list of events."""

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
    """Make ready; answer Prepared or PrepareFailed."""


class CancelPrepare(msgspec.Struct, frozen=True):
    """Stop making ready, and undo what was done; no answer."""


class Launch(msgspec.Struct, frozen=True):
    """Have the driver start it; answer Launched or LaunchFailed."""


class Recover(msgspec.Struct, frozen=True, kw_only=True):
    """Have the driver take it up; answer Recovered or RecoverFailed. handle: None when its start was not seen through."""

    handle: TaskHandle | None


class Watch(msgspec.Struct, frozen=True):
    """Wait for its end; answer Exited."""


class BeforeStop(msgspec.Struct, frozen=True):
    """Have hooks do what comes before a stop; answer ReadyToStop."""


class SendSignal(msgspec.Struct, frozen=True, kw_only=True):
    """Have the driver send it; no answer."""

    signal: str


class Stop(msgspec.Struct, frozen=True, kw_only=True):
    """Have the driver stop it; the end comes as Exited, StopFailed may come before."""

    signal: str
    timeout_ns: int


class StartTimer(msgspec.Struct, frozen=True, kw_only=True):
    """Answer TimerFired after the delay; replaces a timer that runs."""

    delay_ns: int


class CancelTimer(msgspec.Struct, frozen=True):
    """No TimerFired any more."""


class Discard(msgspec.Struct, frozen=True):
    """Have the driver remove the ended task, and hooks undo what they prepared; done before anything that follows."""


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
