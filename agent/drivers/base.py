"""The task driver interface and its data types.

The runner manages tasks only through this protocol. All of a driver's persistent state must be in `TaskHandle`:
after an agent restart, `recover(handle)` must be enough to wait for, signal and stop the task.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from typing import IO, Any, Protocol, runtime_checkable

import msgspec

from nomadpy.models.calls.images import NodeTagRequest, RegistryLogin
from nomadpy.models.image_pins import TagResult
from nomadpy.models.images import LoadPlan
from nomadpy.models.jobs.resources import AllocatedTaskResources, PortMapping
from nomadpy.models.nodes.stats import ResourceUsage, TaskResourceUsage
from nomadpy.runtime.errors import DefiniteError, NotFoundError


class DriverError(DefiniteError):
    """A driver operation failed. If `recoverable` is true, the restart policy may retry."""

    code = "driver"

    def __init__(self, message: str, *, recoverable: bool = False, **details: Any) -> None:
        super().__init__(message, recoverable=recoverable, **details)
        self.recoverable = recoverable


class TaskNotFoundError(NotFoundError):
    """The driver has no such task, or no longer has it."""

    code = "task-not-found"


class TaskPaths(msgspec.Struct, frozen=True, kw_only=True):
    """Absolute host paths of one task. alloc: shared `alloc/`; task: the task's own directory; logs: `alloc/logs`."""

    alloc: str
    task: str
    local: str
    secrets: str
    logs: str


def translated(path: str, paths: TaskPaths, seen: TaskPaths) -> str:
    """Translate a path under `paths` to its equivalent under `seen`. Other text is returned unchanged."""
    for old, new in (
        (paths.alloc, seen.alloc),
        (paths.local, seen.local),
        (paths.secrets, seen.secrets),
    ):
        if path == old or path.startswith(f"{old}/"):
            return new + path[len(old) :]
    return path


class TaskMount(msgspec.Struct, frozen=True, kw_only=True):
    """A host path to mount at `task_path`. Drivers without file system isolation ignore it."""

    host_path: str
    task_path: str
    read_only: bool = False
    propagation: str = ""


class TaskDevice(msgspec.Struct, frozen=True, kw_only=True):
    """A host device node that the task may use. permissions: any of `r`, `w` and `m` (mknod)."""

    host_path: str
    task_path: str
    permissions: str = "rwm"


class TaskVolume(msgspec.Struct, frozen=True, kw_only=True):
    """A host volume to mount in the task. name: its name on the node. path: its absolute host path.

    target: the mount point, as the driver interprets paths. propagation: private | host-to-task | bidirectional.
    enclosing: another writable volume that contains `path`, whose tasks could replace it with a symlink; "" for
    none.
    """

    name: str
    path: str
    target: str
    read_only: bool = False
    propagation: str = "private"
    selinux_label: str = ""
    enclosing: str = ""


class TaskConfig(msgspec.Struct, frozen=True, kw_only=True):
    """Everything a driver needs to start one task, fully interpolated.

    id: ALLOC_ID/TASK, which together with `attempt` is unique on the node. config: the job's driver config. env:
    environment variables, including NOMAD_*. Paths in both are as the task sees them; see HasOwnFiles.

    mounts, devices: provided by host volumes and device plugins. device_env: the part of `env` that came from
    device plugins. log_max_files, log_max_file_mb: rotation limits for `<task>.<stdout|stderr>.<n>` under
    paths.logs. fetched: the result of the driver's `make_ready`; see MakesReady. volumes: set only when starting.

    name_server: the DNS server for a container outside that namespace, unless its config names one.
    network_namespace: path of the namespace to start in (see JoinsNetworks). hostname: the hostname in that
    network. For both, "" lets the driver choose. kill_timeout_s, kill_signal: used at host shutdown; `stop` takes
    its own. pinned_image: the `REPOSITORY@DIGEST` to run in place of the config's `image`, or "".
    """

    id: str
    alloc_id: str
    task: str
    namespace: str
    job_id: str
    group: str
    node_id: str = ""
    node_name: str = ""
    attempt: int = 0
    config: dict[str, Any] = {}
    env: dict[str, str] = {}
    user: str = ""
    resources: AllocatedTaskResources | None = None
    ports: list[PortMapping] = []
    mounts: list[TaskMount] = []
    devices: list[TaskDevice] = []
    device_env: dict[str, str] = {}
    paths: TaskPaths
    volumes: list[TaskVolume] = []
    fetched: dict[str, str] = {}
    network_namespace: str = ""
    name_server: str = ""
    hostname: str = ""
    log_max_files: int = 10
    log_max_file_mb: int = 10
    log_disabled: bool = False
    kill_timeout_s: float = 5.0
    kill_signal: str = ""
    pinned_image: str = ""
    default_pids_limit: int = 0
    """Applies if neither the task nor the driver sets a limit."""
    grants: list[str] = []
    """The access that the task has beyond the driver's settings; see nomadpy/models/access/grant.py."""
    raw_sockets: bool = False
    """Whether NET_RAW is a default capability inside `network_namespace`."""
    has_result: bool = False
    """Whether its stdout is part of a run's result, and so must be exact."""
    keeps_files: bool = False
    """Whether a restart keeps what the task wrote outside its mounts; see KeepsFiles in cleanup.py."""
    hidden_folders: list[str] = []
    """The folders of the shared allocation directory that a container sees only through its own mounts."""


class TaskHandle(msgspec.Struct, frozen=True, kw_only=True):
    """Task state that the agent persists across restarts. state: driver-specific, and must be JSON-serializable."""

    driver: str
    task_id: str
    version: int = 1
    state: dict[str, Any] = {}


class DriverNetwork(msgspec.Struct, frozen=True, kw_only=True):
    """The task's address, if it is not on the host network. ports: maps labels to ports inside the task.

    auto_advertise: services use this address unless they request the host's.
    """

    ip: str = ""
    auto_advertise: bool = False
    ports: dict[str, int] = {}


class Started(msgspec.Struct, frozen=True, kw_only=True):
    """A started task. warnings: messages to show as task events."""

    handle: TaskHandle
    network: DriverNetwork | None = None
    warnings: list[str] = []


class ExitResult(msgspec.Struct, frozen=True, kw_only=True):
    """How a task exited. signal: 0 unless a signal killed it. error: "" unless the driver lost track of it.

    limits_met: messages describing the limits it reached and what to change. interrupted: the host or container
    runtime shut down, so the exit code does not indicate whether the task finished its work. child_oom_killed:
    the task outlived a process that was killed for lack of memory.
    """

    exit_code: int = 0
    signal: int = 0
    oom_killed: bool = False
    error: str = ""
    limits_met: str = ""
    interrupted: bool = False
    child_oom_killed: bool = False

    @property
    def successful(self) -> bool:
        """Exit code 0, no signal, no error."""
        return self.exit_code == 0 and self.signal == 0 and not self.error


PROBE_TIMED_OUT = "Health check timed out; retrying"
"""The description of a driver whose fingerprint took too long. The agent repeats such a fingerprint soon."""


class DriverFingerprint(msgspec.Struct, frozen=True, kw_only=True):
    """The driver's status on this host. attributes: for example, {"driver.docker.version": "20.10.24"}."""

    detected: bool
    healthy: bool
    description: str = ""
    attributes: dict[str, str] = {}


class ExecInput(msgspec.Struct, frozen=True, kw_only=True):
    """An exec session input event: data, end of input, or a terminal resize."""

    data: bytes = b""
    closed: bool = False
    height: int = 0
    width: int = 0


async def no_input() -> AsyncIterator[ExecInput]:
    """Yield the input of a command whose stdin is empty."""
    yield ExecInput(closed=True)


class ExecOutput(msgspec.Struct, frozen=True, kw_only=True):
    """An exec session output event. channel: stdout | stderr | exit. An exit event sets exit_code and comes last."""

    channel: str
    data: bytes = b""
    exit_code: int = 0


class Driver(Protocol):
    """A task driver. Any method may be called concurrently for different tasks."""

    @property
    def name(self) -> str:
        """The name that jobs use in `driver`."""
        ...

    async def fingerprint(self) -> DriverFingerprint:
        """Detect the driver on this host. A missing runtime returns detected=False rather than raising."""
        ...

    def validate(self, config: dict[str, Any]) -> list[str]:
        """Return a message for each error in a task's config; empty if it is valid."""
        ...

    async def start(self, task: TaskConfig) -> Started:
        """Start the task. Raises DriverError, leaving nothing behind."""
        ...

    async def recover(self, handle: TaskHandle, task: TaskConfig) -> None:
        """Reattach to a task started by an earlier agent process. Raises TaskNotFoundError if it is gone."""
        ...

    async def wait(self, task_id: str) -> ExitResult:
        """Wait for the task to exit. Canceling the wait does not affect the task."""
        ...

    async def stop(self, task_id: str, *, signal: str, timeout_s: float) -> None:
        """Send `signal` ("" for the task's default), SIGKILL the whole task after timeout_s, and wait for it to exit."""
        ...

    async def signal(self, task_id: str, signal: str) -> None:
        """Send a signal by name. Raises DriverError if the runtime rejects it."""
        ...

    async def destroy(self, task_id: str) -> None:
        """Remove an exited task and its runtime state. Its logs are kept."""
        ...

    async def stats(self, task_id: str) -> ResourceUsage:
        """Return resource usage since the start. Percent and MHz cover the time since the last call."""
        ...

    def exec(
        self, task_id: str, command: list[str], *, tty: bool, inputs: AsyncIterator[ExecInput]
    ) -> AsyncIterator[ExecOutput]:
        """Run a command inside the task's environment."""
        ...

    async def close(self) -> None:
        """Release this agent process's resources. Tasks keep running."""
        ...


@runtime_checkable
class HasOwnFiles(Protocol):
    """A driver with file system isolation, whose tasks see their directories at different paths than the host.

    host_keys: config keys that refer to host files; `${...}` in their values expands to host paths.
    """

    host_keys: frozenset[str]

    def seen(self, paths: TaskPaths) -> TaskPaths:
        """Return the task's directories as the task sees them."""
        ...


@runtime_checkable
class MapsPorts(Protocol):
    """A driver whose tasks may listen on different ports than the job's network block specifies."""

    def ports_inside(self, config: dict[str, Any]) -> dict[str, int]:
        """Map labels to the internal ports set in a task's config. Does not raise for an invalid config."""
        ...


@runtime_checkable
class JoinsNetworks(Protocol):
    """A driver that can start tasks in an existing network namespace, `TaskConfig.network_namespace`."""

    joins_networks: bool


@runtime_checkable
class HasDefaultUser(Protocol):
    """A driver that runs tasks as a default host user when the job does not set one."""

    default_user: str


@runtime_checkable
class AssignsUsers(Protocol):
    """A driver that may give a task without a `user` one of its own instead of the default user."""

    async def assign_user(self, paths: TaskPaths, *, stable: bool) -> None:
        """Choose the user before the task's directories are built. Raises DriverError.

        stable: the task's files outlive its allocation, so later allocations need the same user."""
        ...

    def assigned_user(self, paths: TaskPaths) -> str:
        """Return the chosen user, also after an agent restart; "" for the default user. Does not block."""
        ...


class Preparing(Protocol):
    """Services available to a driver while it prepares a task."""

    def tell(self, message: str) -> None:
        """Emit a task event."""
        ...

    async def variable(self, path: str) -> dict[str, str]:
        """The items of a variable in the task's namespace, read with the task's identity. Raises NomadError."""
        ...

    async def image_archive(self, reference: str, tag: str) -> AsyncIterator[bytes]:
        """Fetch a cluster image of the task's namespace, as an archive that names it `tag`. Raises NomadError."""
        ...


@runtime_checkable
class ProvidesImages(Protocol):
    """Further services that the agent's `Preparing` has for container drivers. They raise NomadError."""

    async def partial_archive(
        self, reference: str, tag: str, plan: LoadPlan
    ) -> AsyncIterator[bytes]:
        """Like `image_archive`, without the layers that the daemon has."""
        ...

    async def registry_login(self, image: str) -> RegistryLogin:
        """The login that the task's namespace has for an image's registry."""
        ...


class ReleaseEngine(Protocol):
    """A container engine's work on images outside of tasks. Methods raise DriverError."""

    async def resolve(self, request: NodeTagRequest, preparing: Preparing) -> TagResult:
        """Return what a tag names at its registry, or in the containers of the request's allocations."""
        ...

    def fetched(
        self, namespace: str, reference: str, preparing: Preparing
    ) -> AbstractAsyncContextManager[tuple[str, int]]:
        """Fetch a pinned or cluster image if it is missing, and keep it during the block. Yields its ID and size."""
        ...

    async def save(self, image: str, file: IO[bytes], limit_bytes: int) -> None:
        """Write an image in the format of `docker save`."""
        ...

    async def download(
        self, reference: str, digest: str, file: IO[bytes], limit_bytes: int, preparing: Preparing
    ) -> None:
        """Write one of an image's blobs as its registry has it."""
        ...


NeededImagesQuery = Callable[[], Awaitable[list[tuple[str, str]]]]
"""Returns the namespace and reference of each image that must not be garbage collected. Raises NomadError."""


@runtime_checkable
class ServesReleases(Protocol):
    """A driver that runs the pinned images of stacks."""

    def release_engine(self) -> ReleaseEngine:
        """Return the engine."""
        ...

    def keep_images(self, needed: NeededImagesQuery) -> None:
        """Consult `needed` before removing an unused image."""
        ...


@runtime_checkable
class MakesReady(Protocol):
    """A driver that must download something before starting a task, which may take minutes."""

    async def make_ready(self, task: TaskConfig, preparing: Preparing) -> TaskConfig:
        """Download what the task needs and return the config for `start`. Raises DriverError.

        Canceled if the task is stopped. This time does not count against the allocation's healthy_deadline.
        """
        ...


@runtime_checkable
class StoresContainerFiles(Protocol):
    """A driver whose tasks can write files outside their allocation directory."""

    def container_stores(self) -> list[ContainerStore]:
        """Return one store for each engine."""
        ...


class ContainerStore(Protocol):
    """Where an engine keeps the files that its containers write."""

    def storage_root(self) -> str:
        """Return the directory that holds those files, or "" if it is unknown or on another host."""
        ...

    def task_ids(self) -> list[str]:
        """Return the tasks that have a container."""
        ...

    async def stored_bytes(self, task_id: str) -> int:
        """Return the size of a task's files there. Raises DriverError and OSError."""
        ...


@runtime_checkable
class ListsChanges(Protocol):
    """A driver whose tasks have a writable layer."""

    async def changed_paths(self, task_id: str) -> list[str]:
        """Return the paths that a task has added or changed outside its mounts. Raises DriverError."""
        ...

    def export_files(self, task_id: str) -> AsyncGenerator[bytes]:
        """Yield a running or shelved task's file system, without its mounts, as a tar archive. Raises DriverError."""
        ...


@runtime_checkable
class UsesCgroups(Protocol):
    """A driver whose tasks run in cgroups of their own, which are cheaper to read than `stats`."""

    def cgroups_of(self, task_id: str) -> list[str]:
        """Return the cgroup directories of the task's current start, or [] if there are none."""
        ...


@runtime_checkable
class ResizesTasks(Protocol):
    """A driver that can change the CPU and memory of a running task."""

    async def resize(self, task: TaskConfig) -> bool:
        """Apply this config's size, and return whether the memory limit changed. Idempotent.

        Raises DriverError. If the task uses too much memory for its new limit, only its CPU changes.
        """
        ...


@runtime_checkable
class MeasuresProcesses(Protocol):
    """A driver that can report stats for each process in a task."""

    async def usage(self, task_id: str) -> TaskResourceUsage:
        """As `stats`, with every process."""
        ...


@runtime_checkable
class GivesNotice(Protocol):
    """A driver that reports when a running task reaches a limit or its health changes."""

    def notices(self, task_id: str) -> AsyncIterator[str]:
        """Yield messages for task events until canceled or there is nothing more to report."""
        ...


@runtime_checkable
class ChecksHealth(Protocol):
    """A driver whose tasks may have a built-in health check. It sends a notice when the result changes."""

    def failing_check(self, task_id: str) -> str:
        """Why the check of a running task has not passed; "" when it has, or when there is none."""
        ...


class BuiltInHealth(msgspec.Struct, frozen=True):
    """The result of a task's built-in health check.

    status: `starting`, `healthy`, `unhealthy` once it has used up its retries, or `unknown`. reason: why it last failed.
    """

    status: str
    reason: str = ""


@runtime_checkable
class ReportsHealth(ChecksHealth, Protocol):
    """A driver whose built-in health checks also control traffic, and can fail a deployment before its deadline."""

    def built_in_health(self, task_id: str) -> BuiltInHealth | None:
        """Return the latest result without blocking, or None if the task has no check."""
        ...


@runtime_checkable
class HandsOnVariables(Protocol):
    """A driver whose tasks inherit the agent's environment variables."""

    def inherited(self, user: str) -> dict[str, str]:
        """Return the variables that a task of this user inherits. Blocks briefly. Does not raise for an unknown user."""
        ...


@runtime_checkable
class EndsStrays(Protocol):
    """A driver whose tasks outlive the agent and can be found from their allocation ID alone."""

    async def end_strays(self, alloc_id: str, root: str) -> int:
        """Stop the tasks of an unknown allocation whose directory is `root`, and return how many were running.

        Raises DriverError if they cannot be listed or stopped right now.
        """
        ...
