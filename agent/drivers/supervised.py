"""Shared base for the `raw_exec` and `exec` drivers, whose tasks run under the allocation's supervisor.

State that must survive an agent restart is in `.nomadpy/` in the allocation directory: the supervisor's socket and
one record per task start.
"""

import asyncio
import fnmatch
import functools
import itertools
import os
import pwd
import re
import signal as signals
from collections.abc import AsyncIterator, Mapping
from typing import Any, Protocol
from weakref import WeakValueDictionary

import msgspec

from nomadpy.agent.alloc_dir.mount_stage import MountStage
from nomadpy.agent.alloc_dir.printed import UNWRITTEN, record_problem
from nomadpy.agent.dependencies.base import Dependency, Reading
from nomadpy.agent.drivers import attempts, shutdown, terminal
from nomadpy.agent.drivers.base import (
    DriverError,
    ExecInput,
    ExecOutput,
    ExitResult,
    Started,
    TaskConfig,
    TaskHandle,
    TaskNotFoundError,
    TaskPaths,
)
from nomadpy.agent.drivers.isolation import cgroups
from nomadpy.agent.drivers.isolation.cpu_control import CpuControl
from nomadpy.agent.drivers.supervisor import process
from nomadpy.agent.drivers.supervisor.client import SupervisorClient, SupervisorGoneError
from nomadpy.agent.drivers.supervisor.fork_client import ForkServer
from nomadpy.agent.resources.counters import kernel_memory_bytes, page_cache_bytes, throttling
from nomadpy.agent.resources.stats import ProcessSampler
from nomadpy.models.allocations.reserved_directories import STATE_DIR
from nomadpy.models.nodes.stats import ResourceUsage, TaskResourceUsage
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock

log = logs.get(__name__)

DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
# A task inherits the agent's environment, except for credentials.
WITHHELD_ENVVARS = (
    "NOMAD_*",
    "NOMADPY_*",
    "CONSUL_*",
    "VAULT_*",
    "AWS_*",
    "GOOGLE_APPLICATION_CREDENTIALS",
    "*TOKEN*",
    "*SECRET*",
    "*PASSWORD*",
    "*_KEY",
    # systemd uses these to communicate with the agent's own process.
    "NOTIFY_SOCKET",
    "LISTEN_FDS",
    "LISTEN_FDNAMES",
    "LISTEN_PID",
    "WATCHDOG_PID",
    "WATCHDOG_USEC",
)
# These belong to the agent's user, and do not apply to a task that runs as another.
PERSONAL_ENVVARS = (
    "DBUS_SESSION_BUS_ADDRESS",
    "MAIL",
    "SUDO_*",
    "XDG_*_HOME",
    "XDG_RUNTIME_DIR",
    "XDG_SESSION_*",
)
KILL_GRACE_S = 10.0
PING_TIMEOUT_S = 20.0
HUNG_S = 30.0
"""How long a stop waits for the supervisor to take its signal."""
_START_TIMEOUT_S = 300.0


class HostPolicy(Protocol):
    """The operator's settings for the host's environment variables."""

    @property
    def denied_envvars(self) -> list[str]:
        """Patterns of variables that no task gets."""
        ...


class SupervisedTask:
    """A task of this driver, started by this or an earlier agent process."""

    def __init__(
        self, client: SupervisorClient, key: str, task: TaskConfig, sampler: ProcessSampler
    ) -> None:
        self.client = client
        self.key = key
        self.config = task
        self.sampler = sampler
        self.cgroups: list[str] = []
        self.peak_memory = 0


class SupervisedDriver:
    """Implements everything except `start`. core_mhz: the frequency of one core. cgroup_parent: the parent of task cgroups."""

    name = ""

    def __init__(
        self,
        clock: Clock,
        policy: HostPolicy,
        *,
        core_mhz: float = 0.0,
        cgroup_parent: str = cgroups.DEFAULT_PARENT,
        host_env: Mapping[str, str] | None = None,
        fork_server: ForkServer | None = None,
        cpu: CpuControl | None = None,
    ) -> None:
        """fork_server, cpu: shared with other drivers; None creates new ones."""
        self._cpu = cpu or CpuControl()
        self._clock = clock
        self._fork_server = fork_server or ForkServer()
        self._host_policy = policy
        self._core_mhz = core_mhz
        self._cgroup_parent = cgroup_parent
        self._host_env = dict(os.environ if host_env is None else host_env)
        self._hierarchies = cgroups.detect()
        # A client lives as long as a task or a start uses it.
        self._clients: WeakValueDictionary[str, SupervisorClient] = WeakValueDictionary()
        self._tasks: dict[str, SupervisedTask] = {}
        self._lost_tasks = 0

    def dependencies(self) -> list[Dependency]:
        """See HasDependencies."""
        supervisors = Dependency(
            name=f"{self.name}-supervisors",
            title=f"a supervisor of {self.name} tasks",
            fix="Stop the allocation with `nomadpy alloc stop` if it hangs. Check `dmesg` on the host for a lack of memory or a stuck disk.",
            probe=self._probe,
            is_ours=True,
            interval_s=PING_TIMEOUT_S,
        )
        return [supervisors]

    async def _probe(self) -> Reading:
        clients = {task.config.alloc_id: task.client for task in self._tasks.values()}
        results = await asyncio.gather(*(each.is_hung(PING_TIMEOUT_S) for each in clients.values()))
        hung = sorted(itertools.compress(clients, results))
        if not hung:
            return Reading(exits=self._lost_tasks)
        return Reading(
            problem=f"a supervisor of {self.name} tasks is not responding",
            detail=f"allocation {', '.join(alloc_id[:8] for alloc_id in hung)}",
            alloc_ids=tuple(hung),
            exits=self._lost_tasks,
        )

    async def recover(self, handle: TaskHandle, task: TaskConfig) -> None:
        """Reattach through the supervisor or its records. If the supervisor died, `wait` reports the task as lost."""
        client = self._client(task)
        # An interrupted start has no state, so the attempt number identifies the record.
        key = str(handle.state.get("key") or key_of(task))
        record = client.record(key)
        if record is None:
            raise TaskNotFoundError(f"no record found for task {handle.task_id}")
        if record["exit"] is None and record["boot_id"] != process.boot_id():
            await asyncio.to_thread(client.forget, key)
            await asyncio.to_thread(notes_of(task).remove)
            raise TaskNotFoundError(f"task {handle.task_id} was terminated by a host reboot")
        recovered = self._tasks[handle.task_id] = SupervisedTask(client, key, task, self._sampler())
        if record["exit"] is None:
            await self._leave_service(client, key)
            await self._track(recovered, record["pid"], record["start_ticks"], record["cgroups"])

    async def wait(self, task_id: str) -> ExitResult:
        """Wait for the task's result, even if it exited while the agent was down."""
        task = self._find(task_id)
        try:
            reply = await task.client.request("wait", key=task.key)
        except SupervisorGoneError:
            reply = {}
        record = reply.get("exit") or (task.client.record(task.key) or {}).get("exit")
        result = await self._lost(task) if record is None else self._result(task, record)
        if task.config.has_result and (record is None or record.get("stdout_is_cut")):
            await record_problem(task.config.paths.alloc, task.config.task, UNWRITTEN)
        if (record or {}).get("interrupted") or notes_of(task.config).was_interrupted():
            return msgspec.structs.replace(result, interrupted=True, error=shutdown.INTERRUPTED)
        return result

    async def stop(self, task_id: str, *, signal: str, timeout_s: float) -> None:
        """Signal the main process, which is responsible for its children, then SIGKILL the whole task."""
        task = self._find(task_id)
        number = signal_number(signal or "SIGINT")
        try:
            async with asyncio.timeout(HUNG_S):
                await self._send_command(task, "signal", signal=number)
        except TimeoutError:
            # `wait` then kills the task, as after a crash of its supervisor.
            log.error("killing a hung supervisor", task=task_id)
            await task.client.kill()
        try:
            async with asyncio.timeout(timeout_s):
                await self.wait(task_id)
        except TimeoutError:
            await self._send_command(task, "kill")
            async with asyncio.timeout(KILL_GRACE_S):
                await self.wait(task_id)

    async def signal(self, task_id: str, signal: str) -> None:
        """Signal only the main process. Raises DriverError for an unknown signal or an exited task."""
        task = self._find(task_id)
        reply = await self._send_command(task, "signal", signal=signal_number(signal))
        if reply.get("ended"):
            raise DriverError(f"task {task_id} has exited")

    async def destroy(self, task_id: str) -> None:
        """Remove the record. The supervisor exits on its own when it is idle."""
        task = self._tasks.pop(task_id, None)
        if task is not None:
            await attempts.clear(task.client, task.key)
            await self._cpu.remove(task_id)
            await asyncio.to_thread(notes_of(task.config).remove)

    async def purge_task(self, task_id: str, paths: TaskPaths) -> None:
        """See PurgesTasks."""
        alloc_id, _, name = task_id.partition("/")
        self._tasks.pop(task_id, None)
        await self._cpu.remove(task_id)
        client = self._client_of(os.path.join(os.path.dirname(paths.task), STATE_DIR))
        for attempt in await asyncio.to_thread(attempts.recorded_attempts, alloc_id, client):
            if attempt.task == name:
                await attempts.clear(client, attempt.key)
        scopes = await asyncio.to_thread(
            attempts.attempt_cgroups, self._hierarchies, self._cgroup_parent, f"{alloc_id}."
        )
        for attempt, cgroup_dirs in scopes.items():
            if attempt.task == name:
                await attempts.destroy_cgroups(cgroup_dirs)
        await asyncio.to_thread(MountStage(paths.task).release)

    async def stats(self, task_id: str) -> ResourceUsage:
        """Return the combined usage of all live processes."""
        usage = (await self.usage(task_id)).resource_usage
        assert usage is not None
        return usage

    async def usage(self, task_id: str) -> TaskResourceUsage:
        """Like `stats`, with a per-process breakdown."""
        task = self._find(task_id)
        try:
            reply = await task.client.request("pids", key=task.key)
        except SupervisorGoneError:
            reply = {}
        return await asyncio.to_thread(_sample, task, reply.get("pids", []))

    def cgroups_of(self, task_id: str) -> list[str]:
        """See UsesCgroups."""
        task = self._tasks.get(task_id)
        return task.cgroups if task else []

    async def close(self) -> None:
        """Supervisors keep running, and there is no shared connection to close."""
        self._tasks.clear()
        self._fork_server.close()

    async def end_strays(self, alloc_id: str, root: str) -> int:  # noqa: ARG002
        """See EndsStrays. Tasks are found through the supervisor's records."""
        client = self._client_of(os.path.join(root, STATE_DIR))
        stopped = 0
        for key, running in await asyncio.to_thread(client.records):
            await attempts.clear(client, key)
            stopped += running
        return stopped

    # -- for subclasses ----------------------------------------------------------------------------

    async def _launch(self, task: TaskConfig, request: dict[str, Any]) -> Started:
        """Start the task through its supervisor. Raises DriverError."""
        client, key = self._client(task), request["key"]
        await attempts.clear(client, key)
        try:
            async with asyncio.timeout(_START_TIMEOUT_S):
                reply = await self._start(client, request)
        except TimeoutError as error:
            message = f"the task did not start within {_START_TIMEOUT_S:g}s: check the node's load and disks"
            raise DriverError(message, recoverable=True) from error
        if "error" in reply:
            raise DriverError(f"failed to start task: {reply['error']}", recoverable=False)
        started = self._tasks[task.id] = SupervisedTask(client, key, task, self._sampler())
        await self._track(started, reply["pid"], reply["start_ticks"], request["cgroups"])
        state = {"key": key, "pid": reply["pid"], "start_ticks": reply["start_ticks"]}
        return Started(handle=TaskHandle(driver=self.name, task_id=task.id, state=state))

    async def _track(
        self, task: SupervisedTask, pid: int, start_ticks: int, cgroup_dirs: list[str]
    ) -> None:
        """Apply a running task's CPU claim, and record its process for a host shutdown."""
        task.cgroups = cgroup_dirs
        await self._cpu.add(task.config, cgroup_dirs)
        await note_process(task.config, pid, start_ticks, task.config.kill_signal)

    def _exec_in_task(
        self,
        task: SupervisedTask,
        argv: list[str],
        path: str,
        env: dict[str, str],
        *,
        tty: bool,
        inputs: AsyncIterator[ExecInput],
    ) -> AsyncIterator[ExecOutput]:
        """Run an exec session's command through the supervisor."""

        async def run(fds: list[int]) -> int:
            reply = await task.client.request(
                "exec", fds, key=task.key, argv=argv, path=path, env=env, tty=tty
            )
            if "error" in reply:
                raise DriverError(f"failed to execute command: {reply['error']}")
            return int(reply["exit_code"])

        return terminal.run(run, tty=tty, inputs=inputs)

    async def _start(self, client: SupervisorClient, request: dict[str, Any]) -> dict[str, Any]:
        for attempt in range(3):
            await client.ensure()
            try:
                return await client.request("start", **request)
            except SupervisorGoneError:
                # An idle supervisor may exit between these two lines; any partial start is cleared before the retry.
                log.info(
                    "supervisor exited while starting a task", key=request["key"], attempt=attempt
                )
                await attempts.clear(client, request["key"])
        raise DriverError("the supervisor keeps exiting", recoverable=True)

    async def _leave_service(self, client: SupervisorClient, key: str) -> None:
        """Move an earlier version's supervisor and task out of the agent's service, where systemd would kill them."""
        try:
            pids = [(await client.request("ping"))["pid"]]
            pids += (await client.request("pids", key=key)).get("pids", [])
        except SupervisorGoneError:
            return
        await asyncio.to_thread(cgroups.leave_service, self._hierarchies, self._cgroup_parent, pids)

    def _result(self, task: SupervisedTask, record: dict[str, Any]) -> ExitResult:  # noqa: ARG002
        """Build the exit result from the supervisor's record."""
        return ExitResult(
            exit_code=record["exit_code"],
            signal=record["signal"],
            oom_killed=record["oom_killed"],
            child_oom_killed=record.get("child_oom_killed", False),
        )

    async def _lost(self, task: SupervisedTask) -> ExitResult:
        """The supervisor died before its task: kill the orphaned processes and report the task as lost."""
        record = task.client.record(task.key)
        if record is None:
            return ExitResult(
                exit_code=1, error="the task's record is missing, so its exit status is unknown"
            )
        hit = await asyncio.to_thread(task.client.kill_orphans, record)
        if record["boot_id"] == process.boot_id():
            self._lost_tasks += 1
        log.warning("task supervisor died", task=task.config.id, processes_killed=hit)
        return ExitResult(
            exit_code=1,
            error=f"the task's supervisor died; killed {hit} orphaned process{'es' if hit != 1 else ''}",
        )

    async def _send_command(
        self, task: SupervisedTask, operation: str, **fields: Any
    ) -> dict[str, Any]:
        try:
            reply = await task.client.request(operation, key=task.key, **fields)
        except SupervisorGoneError:
            return {"ended": True}
        if "error" in reply and not reply.get("missing"):
            raise DriverError(f"{operation}: {reply['error']}")
        return reply

    def _find(self, task_id: str) -> SupervisedTask:
        task = self._tasks.get(task_id)
        if task is None:
            raise TaskNotFoundError(f"{self.name} has no task {task_id}")
        return task

    def _client(self, task: TaskConfig) -> SupervisorClient:
        return self._client_of(
            os.path.join(os.path.dirname(task.paths.alloc.rstrip("/")), STATE_DIR)
        )

    def _client_of(self, directory: str) -> SupervisorClient:
        client = self._clients.get(directory)
        if client is None:
            cgroup_dirs = cgroups.supervisor_folders(self._hierarchies, self._cgroup_parent)
            if not cgroup_dirs and cgroups.is_in_service(self._hierarchies):
                log.warning("tasks remain in the cgroup of the agent's service")
            client = self._clients[directory] = SupervisorClient(
                directory, self._fork_server, cgroups=cgroup_dirs
            )
        return client

    def _sampler(self) -> ProcessSampler:
        return ProcessSampler(self._clock, core_mhz=self._core_mhz)

    def inherited(self, user: str) -> dict[str, str]:
        """See HandsOnVariables: the agent's environment, minus credentials and values specific to another user."""
        withheld = (*WITHHELD_ENVVARS, *self._host_policy.denied_envvars)
        env = {"PATH": DEFAULT_PATH, **self._host_env}
        try:
            entry = _entry(user) if user else None
        except KeyError:
            # Starting the task will report the error.
            entry = None
        if entry is not None:
            if entry.pw_uid != os.getuid():
                withheld += PERSONAL_ENVVARS
            env |= {"HOME": entry.pw_dir, "USER": entry.pw_name, "LOGNAME": entry.pw_name}
        return _without(env, withheld)

    def _env(self, task: TaskConfig, denied: list[str]) -> dict[str, str]:
        env = {**self.inherited(task.user), **task.env}
        return _without(env, (*self._host_policy.denied_envvars, *denied))


def notes_of(task: TaskConfig) -> shutdown.TaskNotes:
    """The files through which a host shutdown finds this start of the task."""
    return shutdown.TaskNotes.of(task.paths.alloc, task.task, task.attempt)


async def note_process(task: TaskConfig, pid: int, start_ticks: int, signal: str) -> None:
    """Record a task's main process for a host shutdown. A full disk does not fail the running task."""
    try:
        await asyncio.to_thread(notes_of(task).write, pid, start_ticks, signal, task.kill_timeout_s)
    except OSError as error:
        log.warning("task will not stop gracefully at shutdown", task=task.id, error=str(error))


def _sample(task: SupervisedTask, pids: list[int]) -> TaskResourceUsage:
    """Measure the task's processes, and add what its cgroup reports. Blocking."""
    sample = task.sampler.sample(pids)
    usage, peak = cgroups.memory_use(task.cgroups)
    total = sample.resource_usage
    if not usage or total is None or total.memory_stats is None:
        return sample
    # cgroup v2 reports the peak since Linux 5.19.
    task.peak_memory = max(task.peak_memory, usage, peak)
    memory = msgspec.structs.replace(
        total.memory_stats,
        usage=usage,
        cache=page_cache_bytes(task.cgroups),
        max_usage=task.peak_memory,
        measured=[*(total.memory_stats.measured or ()), "Cache", "Usage", "Max Usage"],
    )
    if kernel := kernel_memory_bytes(task.cgroups):
        memory = msgspec.structs.replace(
            memory,
            kernel_usage=kernel[0],
            kernel_max_usage=kernel[1],
            measured=[*(memory.measured or ()), "Kernel Usage", "Kernel Max Usage"],
        )
    cpu = total.cpu_stats
    if cpu is not None and (throttled := throttling(task.cgroups)):
        cpu = msgspec.structs.replace(
            cpu,
            throttled_periods=throttled[0],
            throttled_time=throttled[1],
            measured=[*(cpu.measured or ()), "Throttled Periods", "Throttled Time"],
        )
    total = msgspec.structs.replace(total, memory_stats=memory, cpu_stats=cpu)
    return msgspec.structs.replace(sample, resource_usage=total)


def signal_number(name: str) -> int:
    """The number of a signal by name, with or without SIG. Raises DriverError."""
    full = name.upper() if name.upper().startswith("SIG") else f"SIG{name.upper()}"
    number = getattr(signals, full, None)
    if not isinstance(number, signals.Signals):
        raise DriverError(f"invalid signal: {name}")
    return int(number)


def _entry(user: str) -> pwd.struct_passwd:
    """A user by name or number. Raises KeyError."""
    return pwd.getpwuid(int(user)) if user.isdecimal() else pwd.getpwnam(user)


def key_of(task: TaskConfig) -> str:
    """Return the key of this attempt, which is unique within the allocation."""
    return f"{task.task}.{task.attempt}"


def logs_of(task: TaskConfig) -> dict[str, Any] | None:
    """Return the supervisor's log settings for the task, or None if logging is disabled."""
    if task.log_disabled:
        return None
    return {
        "prefix": os.path.join(task.paths.logs, task.task),
        "max_files": task.log_max_files,
        "max_bytes": task.log_max_file_mb * 1024 * 1024,
    }


def _without(env: dict[str, str], patterns: tuple[str, ...]) -> dict[str, str]:
    """Return the variables whose names match none of the glob patterns."""
    if not patterns:
        return env
    matches = _any_of(patterns).match
    return {name: value for name, value in env.items() if not matches(name)}


@functools.lru_cache(maxsize=32)
def _any_of(patterns: tuple[str, ...]) -> re.Pattern[str]:
    return re.compile("|".join(map(fnmatch.translate, patterns)))
