"""The hook interface and its data types.

| Step | When it is called | What it is for |
|---|---|---|
| `prepare` | before each start of the task; once in each agent process for an allocation | files, mounts, networks; returns what the task gets |
| `restore` | instead of `prepare`, when a new agent process reattaches to a running task | returns the variables that the task got |
| `run` | while the task or the allocation runs; canceled when it stops | renewing, watching, checking |
| `before_stop` | before a kill or restart, and before `shutdown_delay`; not when the task exits on its own | taking the task out of service |
| `stop` | after it stops, and after a failed `prepare` | undoing what `prepare` did; may be called twice |

`prepare` runs in the order given in order.py; `before_stop` and `stop` run in reverse. Hooks are stateless, because
one instance serves all tasks on the node. Anything a hook needs after an agent restart goes in its `HookState`,
which must be saved before the side effect it describes. State found at agent startup results in a `stop` or is
passed to the next `prepare`.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from typing import Protocol

import msgspec

from nomadpy.agent.drivers.base import (
    BuiltInHealth,
    DriverNetwork,
    ExecInput,
    ExecOutput,
    ExitResult,
    TaskDevice,
    TaskMount,
    TaskPaths,
    TaskVolume,
)
from nomadpy.agent.runner.pause import TaskPause
from nomadpy.agent.task_env import TaskEnvironment
from nomadpy.models.allocations.allocation import Allocation, AllocNetworkStatus
from nomadpy.models.calls import Read
from nomadpy.models.envelope import Answer
from nomadpy.models.jobs.task import Task
from nomadpy.rpc.method import Method
from nomadpy.runtime.errors import DefiniteError
from nomadpy.runtime.event_loop.notifier import ChangeNotifier


class SetupError(DefiniteError):
    """A setup step failed. If `recoverable` is true, the restart policy may retry."""

    code = "task-setup"

    def __init__(self, message: str, *, recoverable: bool = False) -> None:
        super().__init__(message, recoverable=recoverable)
        self.recoverable = recoverable


class HookNetwork(msgspec.Struct, frozen=True, kw_only=True):
    """An allocation's own network. namespace: path of the network namespace. status: as shown in the API.

    hostname: the tasks' hostname, if their driver supports setting it; "" lets the driver choose.
    """

    namespace: str
    status: AllocNetworkStatus
    hostname: str = ""
    prevents_spoofing: bool = False


class Prepared(msgspec.Struct, frozen=True, kw_only=True):
    """What hooks provide to a task.

    env: environment variables that the job's `Env` overrides. chosen_env: variables that the job loads from
    elsewhere, which override its `Env`. device_env: variables that the job cannot override. names: extra values for
    `${...}` interpolation; the task gets only those that its definition uses. network: set by an allocation hook;
    tasks start in that namespace. name_server: the DNS server for a container whose job names none. grants: see TaskConfig.
    """

    env: dict[str, str] = {}
    chosen_env: dict[str, str] = {}
    device_env: dict[str, str] = {}
    names: dict[str, str] = {}
    mounts: list[TaskMount] = []
    devices: list[TaskDevice] = []
    volumes: list[TaskVolume] = []
    network: HookNetwork | None = None
    name_server: str = ""
    grants: list[str] = []
    raw_sockets: bool = False


def combined(parts: Iterable[Prepared]) -> Prepared:
    """Merge the results. For variables and networks, the last one wins."""
    known = list(parts)
    return Prepared(
        env={name: value for part in known for name, value in part.env.items()},
        chosen_env={name: value for part in known for name, value in part.chosen_env.items()},
        device_env={name: value for part in known for name, value in part.device_env.items()},
        names={name: value for part in known for name, value in part.names.items()},
        mounts=[mount for part in known for mount in part.mounts],
        devices=[device for part in known for device in part.devices],
        volumes=[volume for part in known for volume in part.volumes],
        grants=[access for part in known for access in part.grants],
        network=next((part.network for part in reversed(known) if part.network), None),
        name_server=next((part.name_server for part in known if part.name_server), ""),
        raw_sockets=any(part.raw_sockets for part in known),
    )


class HookState:
    """A hook's persistent state for one task or allocation, at most a few kilobytes. It survives agent restarts."""

    def __init__(self, saved: bytes, put: Callable[[bytes], Awaitable[None]]) -> None:
        """put: stores the state; it is on disk when that returns."""
        self._saved = saved
        self._put = put

    @property
    def saved(self) -> bytes:
        """The last saved state, or b"" if there is none."""
        return self._saved

    async def save(self, state: bytes) -> None:
        """Store the state before the side effect that it describes. If this raises SetupError, skip the side effect."""
        if state == self._saved:
            return
        try:
            await self._put(state)
        except OSError as cause:
            raise SetupError(f"failed to store hook state: {cause}", recoverable=True) from cause
        self._saved = state


class HookedTask(Protocol):
    """A hook's view of its task. Values reflect in-place updates, and `updates` yields each one."""

    updates: ChangeNotifier
    pause: TaskPause

    @property
    def alloc(self) -> Allocation:
        """The allocation that the task belongs to."""
        ...

    @property
    def task(self) -> Task:
        """The task's definition."""
        ...

    @property
    def paths(self) -> TaskPaths:
        """The task's directories, which already exist."""
        ...

    @property
    def network(self) -> DriverNetwork | None:
        """The task's address, as reported by its driver; None on the host network."""
        ...

    @property
    def restarts_for_user(self) -> bool:
        """In `before_stop`: whether an operator requested a restart."""
        ...

    @property
    def restarts_as_failed(self) -> bool:
        """In `before_stop`: whether it is restarted because it does not work."""
        ...

    @property
    def exit_result(self) -> ExitResult | None:
        """In `stop`: how the task exited, or None if its driver did not report that."""
        ...

    @property
    def started_at(self) -> str:
        """When the task last started, even if that was under an earlier agent process."""
        ...

    @property
    def built_in_health(self) -> BuiltInHealth | None:
        """The result of the running task's own check, such as an image's HEALTHCHECK; None without one."""
        ...

    @property
    def alloc_network(self) -> HookNetwork | None:
        """The allocation's own network; None on the host network."""
        ...

    @property
    def prepared(self) -> Prepared:
        """What the allocation's hooks and the task's earlier hooks have prepared."""
        ...

    async def process_ids(self) -> list[int]:
        """Return the host PIDs of the running task, or [] if its driver cannot list them."""
        ...

    async def environment(self) -> TaskEnvironment:
        """Return the task's environment, including `prepared`."""
        ...

    async def read(self, method: Method[Read, Answer], request: Read) -> Answer:
        """Read the cluster with the task's identity, e.g. `variables.GET` of nomadpy/rpc/methods. Raises NomadError."""
        ...

    def say(
        self, message: str, *, kind: str = "", details: Mapping[str, str] | None = None
    ) -> None:
        """Emit a task event. kind: the event type, if API clients know one. details: machine-readable fields."""
        ...

    def restart(self, reason: str, *, failed: bool = False) -> None:
        """Restart the running task. reason: for the event. failed: count it as a failure under the restart policy."""
        ...

    def exec(
        self, command: list[str], inputs: AsyncIterator[ExecInput]
    ) -> AsyncIterator[ExecOutput]:
        """Run a command in the running task. Raises NomadError."""
        ...

    def signal(self, signal: str, reason: str = "") -> None:
        """Send the running task a signal. reason: for its event."""
        ...


class Handover(msgspec.Struct, kw_only=True):
    """An allocation's progress in taking over from its predecessors.

    predecessors: newest first. in_progress: it is waiting for them or their disk, which does not count against healthy_deadline.
    disk_loss: describes the data that it could not inherit.
    """

    predecessors: list[Allocation] = []
    in_progress: bool = False
    disk_loss: str = ""


class HookedAlloc(Protocol):
    """A hook's view of its allocation. The value reflects in-place updates, and `updates` yields each one."""

    alloc: Allocation
    updates: ChangeNotifier
    handover: Handover
    since_ns: int
    """The wall-clock time when the allocation arrived on this node."""

    @property
    def resumed(self) -> bool:
        """Whether an earlier agent process started any of its tasks."""
        ...

    @property
    def still_running(self) -> list[str]:
        """IDs of its predecessors that are still running on this node."""
        ...

    def say(self, message: str) -> None:
        """Add an event to each task."""
        ...

    def complete(self, reason: str) -> None:
        """Stop all tasks as if they had completed, without running `poststop` tasks. reason: shown to users."""
        ...

    def fail(self, reason: str) -> None:
        """Fail all tasks, bypassing their restart policies, so that the servers replace the allocation. reason: for events."""
        ...

    def look_again(self) -> None:
        """Trigger a reevaluation of the allocation's health."""
        ...


class Hook[Subject]:
    """Base class whose steps do nothing; see the module docstring.

    name: the key of its stored state, so it must never change. limit_s: the timeout for `before_stop` and `stop`.
    """

    name: str
    limit_s: float = 10.0

    async def prepare(self, subject: Subject, state: HookState) -> Prepared:  # noqa: ARG002
        """Prepare what the task needs. Raises SetupError, after which `stop` is called."""
        return Prepared()

    async def restore(self, subject: Subject, state: HookState) -> Prepared:  # noqa: ARG002
        """Return the variables of a start that an earlier agent process prepared. Must not wait for servers, or fail."""
        return Prepared()

    async def run(self, subject: Subject, state: HookState) -> None:
        """Do background work while the task or allocation runs. May return early."""

    async def before_stop(self, subject: Subject, state: HookState) -> None:
        """Prepare for the kill, which happens regardless. May be called before `prepare` has finished in this process."""

    async def stop(self, subject: Subject, state: HookState) -> None:
        """Undo whatever part of `prepare` was done. If this raises, the state is kept and it is retried later."""


class TaskHook(Hook[HookedTask]):
    """A hook that runs for each task."""


class AllocHook(Hook[HookedAlloc]):
    """A hook that runs for each allocation, before its first task and after its last."""
