"""The `exec` driver: runs host programs in a container, without an image.

The container's root is the task directory, with the host's programs mounted read-only (exec_root.py). The
allocation's supervisor starts the container through an OCI runtime and becomes its parent, as it does for plain
processes. The supervisor writes the logs and outlives the agent.
"""

import asyncio
import contextlib
import os
import posixpath
import stat
from collections.abc import AsyncIterator, Mapping
from typing import Any

import msgspec

from nomadpy.agent.alloc_dir.mount_stage import MountStage
from nomadpy.agent.alloc_dir.private_paths import PrivatePaths, ResolvedPaths
from nomadpy.agent.drivers.base import (
    DriverError,
    DriverFingerprint,
    ExecInput,
    ExecOutput,
    ExitResult,
    Started,
    TaskConfig,
    TaskHandle,
    TaskPaths,
)
from nomadpy.agent.drivers.config_schema import decode, problems
from nomadpy.agent.drivers.exec_config import ExecTaskConfig
from nomadpy.agent.drivers.exec_plugin_settings import ExecPolicy
from nomadpy.agent.drivers.isolation import (
    cgroups,
    container_spec,
    dynamic_users,
    memory_limits,
    oci_runtime,
)
from nomadpy.agent.drivers.isolation.capabilities import Granted, grant, last_known
from nomadpy.agent.drivers.isolation.exec_root import ExecRoot
from nomadpy.agent.drivers.isolation.host_sources import volume_source
from nomadpy.agent.drivers.isolation.host_users import DeniedIds, HostUser, host_user
from nomadpy.agent.drivers.supervised import (
    SupervisedDriver,
    SupervisedTask,
    key_of,
    logs_of,
)
from nomadpy.agent.drivers.supervisor import process, tasks
from nomadpy.models.allocations.reserved_directories import STATE_DIR
from nomadpy.runtime.clock import Clock

__all__ = ["SEEN", "ExecDriver", "ExecPolicy"]

SEEN = TaskPaths(alloc="/alloc", task="/", local="/local", secrets="/secrets", logs="/alloc/logs")
# The container's name only needs to be unique within its own state directory.
_CONTAINER = "task"
_MIB = 1024 * 1024
_MODES = ("private", "host")
_SWITCHES_USER = frozenset(("setuid", "setgid"))
_POLL_INTERVAL_S = 2.0
_ADVICE_MEMORY = (
    "raise `memory` in the task's resources, or `memory_max` if memory oversubscription is enabled"
)
_ADVICE_PIDS = "check for runaway process creation, or raise `pids_limit` in the task's config"


class ExecDriver(SupervisedDriver):
    """Runs isolated processes. chroot: maps host paths to container paths; empty for the default directories."""

    name = "exec"
    default_user = "nobody"
    joins_networks = True
    host_keys: frozenset[str] = frozenset()

    def __init__(
        self,
        clock: Clock,
        policy: ExecPolicy,
        *,
        chroot: Mapping[str, str] | None = None,
        users: dynamic_users.DynamicUsers | None = None,
        private: PrivatePaths | None = None,
        **more: Any,
    ) -> None:
        """more: see SupervisedDriver. Raises ValueError for an invalid policy."""
        super().__init__(clock, policy, **more)
        for name in ("default_pid_mode", "default_ipc_mode"):
            if errors := _mode_errors(name, getattr(policy, name)):
                raise ValueError(errors[0])
        grant(policy.allow_caps, [], [])
        modes = policy.allowed_modes
        for mode in (*modes.pid, *modes.ipc):
            if errors := _mode_errors("allowed_modes", mode):
                raise ValueError(errors[0])
        self._policy = policy
        self._private = private or PrivatePaths()
        self._denied = DeniedIds(self.name, policy.denied_host_uids, policy.denied_host_gids)
        self._users = users or dynamic_users.DynamicUsers()
        if policy.dynamic_users:
            self._users.check_range()
        self._chroot = chroot or container_spec.DEFAULT_CHROOT
        self._runtime = ""
        self._probing = asyncio.Lock()

    @property
    def policy(self) -> ExecPolicy:
        """The operator's settings."""
        return self._policy

    def seen(self, paths: TaskPaths) -> TaskPaths:  # noqa: ARG002
        """See HasOwnFiles."""
        return SEEN

    def assigned_user(self, paths: TaskPaths) -> str:
        """See AssignsUsers."""
        return str(self._users.leased(paths) or "")

    async def assign_user(self, paths: TaskPaths, *, stable: bool) -> None:
        """See AssignsUsers."""
        try:
            await asyncio.to_thread(self._assign_user, paths, stable=stable)
        except (OSError, RecursionError) as cause:
            raise DriverError(f"failed to assign a user: {cause}", recoverable=True) from cause

    def inherited(self, user: str) -> dict[str, str]:
        """See HandsOnVariables."""
        if not (user.isdecimal() and int(user) in self._users.ids):
            return super().inherited(user)
        name = dynamic_users.user_name(int(user))
        user_env = {"HOME": dynamic_users.HOME, "USER": name, "LOGNAME": name}
        return super().inherited(self.default_user) | user_env

    async def fingerprint(self) -> DriverFingerprint:
        """Report the driver as detected once a runtime has run a test container. Retries until then."""
        try:
            runtime = await self.found_runtime()
        except oci_runtime.NoRuntimeError as cause:
            return DriverFingerprint(detected=False, healthy=False, description=str(cause))
        name = os.path.basename(runtime)
        return DriverFingerprint(
            detected=True,
            healthy=True,
            description="Healthy",
            attributes={"driver.exec.runtime": name},
        )

    def validate(self, config: dict[str, Any]) -> list[str]:
        """Return every error in a task's config."""
        return self._exec_errors(config)

    def _exec_errors(self, config: dict[str, Any]) -> list[str]:
        errors = problems(config, ExecTaskConfig)
        if errors:
            return errors
        parsed = decode(config, ExecTaskConfig)
        if not parsed.command:
            errors.append("command must not be empty")
        if parsed.work_dir and not os.path.isabs(parsed.work_dir):
            errors.append(f"work_dir must be an absolute path, not {parsed.work_dir!r}")
        if not 0 <= parsed.pids_limit <= self._policy.pids_limit:
            errors.append(
                f"pids_limit must be between 1 and {self._policy.pids_limit}, not {parsed.pids_limit}"
            )
        for kind in ("pid", "ipc"):
            mode = getattr(parsed, f"{kind}_mode") or "private"
            errors += _mode_errors(f"{kind}_mode", mode) or self._denied_mode(kind, mode)
        try:
            grant(self._policy.allow_caps, parsed.cap_add, parsed.cap_drop)
        except ValueError as error:
            errors.append(str(error))
        return errors

    async def start(self, task: TaskConfig) -> Started:
        """Start the container under the allocation's supervisor. Raises DriverError."""
        if errors := self._exec_errors(task.config):
            raise DriverError(f"failed to parse config: {'; '.join(errors)}")
        try:
            runtime = await self.found_runtime()
        except oci_runtime.NoRuntimeError as cause:
            raise DriverError(f"{self.name} is not available on this node: {cause}") from cause
        stage = MountStage(task.paths.task)
        try:
            request, warnings = await asyncio.to_thread(self._request, task, runtime, stage)
            return msgspec.structs.replace(await self._launch(task, request), warnings=warnings)
        finally:
            # The container has its own copies of the mounts by now.
            await asyncio.to_thread(stage.try_release)

    async def recover(self, handle: TaskHandle, task: TaskConfig) -> None:
        """See SupervisedDriver. An interrupted start may have left its mounts staged."""
        await super().recover(handle, task)
        await asyncio.to_thread(MountStage(task.paths.task).try_release)

    async def resize(self, task: TaskConfig) -> bool:
        """See ResizesTasks."""
        running, limits = self._find(task.id), _limits(task, 0)
        resized = msgspec.structs.replace(running.config, resources=task.resources)
        await self._cpu.add(resized, running.cgroups)
        has_new_limit = await asyncio.to_thread(
            memory_limits.set_limits,
            running.cgroups,
            limit_mb=limits.memory_mb,
            reserved_mb=limits.reserved_mb,
        )
        running.config = resized
        return has_new_limit

    async def notices(self, task_id: str) -> AsyncIterator[str]:
        """See GivesNotice: reports the limit counters of the task's cgroups."""
        task = self._find(task_id)
        cgroup_dirs = cgroups.container_folders(self._hierarchies, self._cgroup(task.config))
        messages: list[str] = []
        while True:
            await asyncio.sleep(_POLL_INTERVAL_S)
            facts = await asyncio.to_thread(process.limit_facts, cgroup_dirs)
            for kind, message in self._limits_reached(task.config, facts).items():
                if kind not in messages:
                    messages.append(kind)
                    yield message

    def exec(
        self, task_id: str, command: list[str], *, tty: bool, inputs: AsyncIterator[ExecInput]
    ) -> AsyncIterator[ExecOutput]:
        """Run a program in the container, with the task's environment, user and privileges."""
        task = self._find(task_id)
        if not command:
            raise DriverError("a command is required")
        if not self._runtime:
            raise DriverError(
                f"{self.name} is not available on this node yet: no OCI runtime has been detected"
            )
        env = ("--env", "TERM=xterm", "--tty") if tty else ()
        state = f"{_bundle_of(task.config)}/state"
        argv = [self._runtime, "--root", state, "exec", *env, _CONTAINER, *command]
        return self._exec_in_task(task, argv, self._runtime, {}, tty=tty, inputs=inputs)

    async def found_runtime(self) -> str:
        """Return the OCI runtime's path, probing for one until it is found. Raises NoRuntimeError."""
        async with self._probing:
            if not self._runtime:
                self._runtime = await oci_runtime.find_runtime(
                    self._cgroup_parent, no_pivot=self._policy.no_pivot_root
                )
            return self._runtime

    # -- internals ---------------------------------------------------------------------------------

    def _host_directories(self, task: TaskConfig) -> Mapping[str, str]:  # noqa: ARG002
        """The host paths in the task's root, each with its path there. May block."""
        return self._chroot

    def _container(self, container: container_spec.Container) -> container_spec.Container:
        """Let a driver that is built on this one adjust the container."""
        return container

    def _denied_mode(self, kind: str, mode: str) -> list[str]:
        allowed = self._policy.allowed_modes
        default = getattr(self._policy, f"default_{kind}_mode")
        if mode in ("private", default, *getattr(allowed, kind)):
            return []
        return [
            f"{kind}_mode {mode!r} is not allowed on this node: remove it, or ask the operator to"
            f' add it to allowed_modes {{ {kind} }} in plugin "exec"'
        ]

    def _assign_user(self, paths: TaskPaths, *, stable: bool) -> None:
        if os.path.lexists(os.path.join(paths.task, "tmp")):
            # The task's directories were built before, so it keeps its user even if the setting has changed.
            return
        if self._users.leased(paths) or (self._policy.dynamic_users and not stable):
            uid = self._users.lease(paths)
            dynamic_users.take_over_disk(paths, uid, uid, self._users.ids)
        elif os.path.lexists(paths.local):
            user = host_user(self.default_user)
            dynamic_users.take_over_disk(paths, user.uid, user.gid, self._users.ids)

    def _task_user(self, task: TaskConfig, *, shares_host: bool) -> HostUser:
        """Return who the task runs as. shares_host: it uses the host's PID or IPC namespace. Raises DriverError."""
        dynamic = self._policy.dynamic_users
        uid = self._users.leased(task.paths)
        if uid is not None and task.user == str(uid):
            user = HostUser(uid, uid, [uid])
        elif dynamic and task.user.isdecimal() and int(task.user) in self._users.ids:
            raise DriverError(
                f'user {task.user!r} is reserved for dynamic_users in plugin "exec":'
                " remove `user` to get a dynamic user"
            )
        else:
            user = host_user(task.user)
        self._denied.check(user)
        if dynamic and shares_host and user.uid == host_user(self.default_user).uid:
            raise DriverError(
                f"user {self.default_user!r} is shared by all tasks with host volumes, so dynamic_users in"
                ' plugin "exec" does not allow it with pid_mode or ipc_mode "host": set another `user`'
            )
        return user

    def _capabilities(self, config: ExecTaskConfig, user: HostUser) -> Granted:
        """Where users are restricted, a task other than root cannot switch to another one. Raises DriverError."""
        granted = grant(self._policy.allow_caps, config.cap_add, config.cap_drop, last=last_known())
        if user.uid == 0 or not (self._denied or self._policy.dynamic_users):
            return granted
        if switching := sorted(_SWITCHES_USER.intersection(granted.added)):
            raise DriverError(
                f"cap_add: {', '.join(switching)} would bypass denied_host_uids, denied_host_gids"
                ' and dynamic_users in plugin "exec": remove it from the task'
            )
        # Also from the bounding set, or a program with file capabilities would regain them.
        kept = [name for name in granted.kept if name not in _SWITCHES_USER]
        return Granted(kept=kept, added=granted.added)

    def _mounts(
        self, task: TaskConfig, stage: MountStage
    ) -> tuple[list[container_spec.Bind], list[str]]:
        """Stage the container's mounts; return them and warnings. Raises DriverError."""
        private = self._private.resolved()
        try:
            root = ExecRoot(self._host_directories(task), task.paths.task, stage, private)
            on_top = _binds(task, stage, private)
            if uid := self._users.leased(task.paths):
                entries = dynamic_users.account_entries(uid).items()
                on_top[:0] = [bind for path, line in entries for bind in root.extended(path, line)]
            return root.binds(on_top), root.warnings
        except OSError as cause:
            raise DriverError(
                f"failed to prepare the task's mounts: {cause}", recoverable=True
            ) from cause

    def _request(
        self, task: TaskConfig, runtime: str, stage: MountStage
    ) -> tuple[dict[str, Any], list[str]]:
        """Build the supervisor request and any warnings. Blocks briefly to look up users and files."""
        config = decode(task.config, ExecTaskConfig)
        bundle = _bundle_of(task)
        task = msgspec.structs.replace(task, user=task.user or self.default_user)
        private_pids = (config.pid_mode or self._policy.default_pid_mode) == "private"
        private_ipc = (config.ipc_mode or self._policy.default_ipc_mode) == "private"
        user = self._task_user(task, shares_host=not (private_pids and private_ipc))
        binds, warnings = self._mounts(task, stage)
        container = container_spec.Container(
            args=[_command(config.command, task), *config.args],
            env=self._env(task, []),
            cwd=config.work_dir or "/",
            uid=user.uid,
            gid=user.gid,
            groups=user.groups,
            capabilities=self._capabilities(config, user),
            root=task.paths.task,
            binds=binds,
            devices=task.devices,
            private_pids=private_pids,
            private_ipc=private_ipc,
            network=task.network_namespace,
            hostname=task.hostname,
            cgroup=self._cgroup(task),
            limits=_limits(task, self._pids_limit(task)),
        )
        try:
            described = container_spec.bundle_config(self._container(container))
        except OSError as cause:
            raise DriverError(f"device {cause.filename}: {cause.strerror}") from cause
        pivot = ["--no-pivot"] if self._policy.no_pivot_root else []
        return {
            "key": key_of(task),
            "argv": [
                *(runtime, "--root", f"{bundle}/state"),
                *("--log", f"{bundle}/{tasks.RUNTIME_LOG}", "--log-format", "json"),
                *("run", *pivot, "--detach", "--bundle", bundle),
                *("--pid-file", f"{bundle}/{tasks.PID_FILE}", _CONTAINER),
            ],
            "path": runtime,
            "env": {"PATH": os.defpath},
            "cwd": "/",
            "uid": -1,
            "gid": -1,
            "groups": [],
            "cgroups": cgroups.container_folders(self._hierarchies, container.cgroup),
            "join": [],
            "mark": f"{task.id}/{task.attempt}",
            "oom_score_adj": None,
            "logs": logs_of(task),
            "bundle": bundle,
            "config": described,
        }, warnings

    def _cgroup(self, task: TaskConfig) -> str:
        name = f"{task.alloc_id}.{task.task}.{task.attempt}.scope"
        return f"/{self._cgroup_parent.strip('/')}/{name}"

    def _pids_limit(self, task: TaskConfig) -> int:
        # A recovered task of a driver that is built on this one has that driver's config.
        exec_config = {"command": "", "pids_limit": task.config.get("pids_limit")}
        return decode(exec_config, ExecTaskConfig).pids_limit or self._policy.pids_limit

    def _result(self, task: SupervisedTask, record: dict[str, Any]) -> ExitResult:
        result = super()._result(task, record)
        if result.successful and not record.get("oom_kills"):
            return result
        limit_messages = " ".join(self._limits_reached(task.config, record).values())
        return msgspec.structs.replace(result, limits_met=limit_messages)

    def _limits_reached(self, task: TaskConfig, counters: Mapping[str, Any]) -> dict[str, str]:
        """Map each limit that was reached to a message. counters: see process.limit_facts."""
        messages = {}
        if counters.get("oom_kills"):
            limit_mb = _limits(task, 0).memory_mb
            peak_mb = round(counters["memory_peak"] / _MIB)
            messages["memory"] = (
                f"The task reached its memory limit of {limit_mb} MiB (peak: {peak_mb} MiB):"
                f" {_ADVICE_MEMORY}."
            )
        if counters.get("forks_refused"):
            messages["pids"] = (
                f"The task reached its limit of {self._pids_limit(task)} processes and threads "
                f"({counters['forks_refused']} forks were rejected): {_ADVICE_PIDS}."
            )
        return messages


def _bundle_of(task: TaskConfig) -> str:
    root = os.path.dirname(task.paths.alloc.rstrip("/"))
    return os.path.join(root, STATE_DIR, f"{key_of(task)}.oci")


def _mode_errors(name: str, mode: str) -> list[str]:
    return [] if mode in _MODES else [f'{name} must be "private" or "host", not {mode!r}']


def _limits(task: TaskConfig, pids: int) -> container_spec.Limits:
    if task.resources is None:
        return container_spec.Limits(pids=pids)
    memory, cpu = task.resources.memory, task.resources.cpu
    hard_mb = max(memory.memory_mb, memory.memory_max_mb)
    if memory.memory_max_mb < 0:
        # Unlimited oversubscription: set only the reservation.
        hard_mb = 0
    return container_spec.Limits(
        memory_mb=hard_mb,
        reserved_mb=memory.memory_mb if hard_mb != memory.memory_mb else 0,
        cpu_shares=cpu.cpu_shares,
        cores=list(cpu.reserved_cores or []),
        pids=pids,
    )


def _binds(
    task: TaskConfig, stage: MountStage, private: ResolvedPaths
) -> list[container_spec.Bind]:
    """The task's own mounts: the shared directory, plus those from volumes and plugins."""
    binds = [
        container_spec.Bind(
            source=stage.pin(mount.host_path)
            if mount.host_path == task.paths.logs
            else mount.host_path,
            target=mount.task_path,
            read_only=mount.read_only,
            propagation=mount.propagation,
        )
        for mount in task.mounts
    ]
    for volume in task.volumes:
        target = posixpath.normpath(posixpath.join("/", volume.target.lstrip("/")))
        if target.strip("/") == "":
            raise DriverError(
                f"volume {volume.name!r} cannot be mounted at the task's root directory"
            )
        binds.append(
            container_spec.Bind(
                source=volume_source(volume, stage, private),
                target=target,
                read_only=volume.read_only,
                propagation=volume.propagation,
            )
        )
    return [container_spec.Bind(source=task.paths.alloc, target=SEEN.alloc), *binds]


def _command(command: str, task: TaskConfig) -> str:
    """Resolve the command inside the container, trying the task's files first and then its PATH.

    A file in the task's directories is marked executable, since it may have been downloaded.
    """
    path = posixpath.normpath(command) if "/" in command else command
    candidates = [path.lstrip("/")] if "/" in path else [f"local/{path}", path]
    for relative in candidates:
        if _make_executable(task.paths.task, relative):
            return f"/{relative}"
    return f"/{path.lstrip('/')}" if "/" in path else command


def _make_executable(top: str, relative: str) -> bool:
    """Return whether the file exists. Never follows symlinks, which a task could have created."""
    *parents, name = relative.split("/")
    with contextlib.ExitStack() as opened:
        try:
            dir_fd = os.open(top, os.O_RDONLY | os.O_DIRECTORY)
            opened.callback(os.close, dir_fd)
            for part in parents:
                dir_fd = os.open(part, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=dir_fd)
                opened.callback(os.close, dir_fd)
            file = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=dir_fd)
            opened.callback(os.close, file)
        except OSError:
            return False
        facts = os.fstat(file)
        if not stat.S_ISREG(facts.st_mode):
            return False
        if facts.st_mode & 0o111 != 0o111:
            os.fchmod(file, (facts.st_mode & 0o7777) | 0o555)
        return True
