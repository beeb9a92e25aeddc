"""The `raw_exec` driver: runs host processes without isolation, under the allocation's supervisor.

Disabled by default. State that must survive an agent restart is in `.nomadpy/` in the allocation directory: the
supervisor's socket and one record per task start.
"""

import asyncio
import os
import shutil
from collections.abc import AsyncIterator, Mapping
from typing import Any

import msgspec

from nomadpy.agent.drivers.base import (
    DriverError,
    DriverFingerprint,
    ExecInput,
    ExecOutput,
    Started,
    TaskConfig,
)
from nomadpy.agent.drivers.config_schema import decode, problems
from nomadpy.agent.drivers.isolation import cgroups
from nomadpy.agent.drivers.isolation.host_users import DeniedIds, host_user
from nomadpy.agent.drivers.raw_exec_config import RawExecTaskConfig
from nomadpy.agent.drivers.supervised import DEFAULT_PATH, SupervisedDriver, key_of, logs_of
from nomadpy.agent.drivers.volume_links import link_volumes
from nomadpy.runtime.clock import Clock


class RawExecPolicy(msgspec.Struct, frozen=True, kw_only=True):
    """`plugin "raw_exec"`. denied_*_ids: ranges such as "0,10-20"."""

    enabled: bool = False
    denied_envvars: list[str] = []
    denied_host_uids: str = ""
    denied_host_gids: str = ""


class RawExecDriver(SupervisedDriver):
    """Runs processes without isolation."""

    name = "raw_exec"
    joins_networks = True

    def __init__(self, clock: Clock, policy: RawExecPolicy, **more: Any) -> None:
        """more: see SupervisedDriver. Raises ValueError for an invalid policy."""
        super().__init__(clock, policy, **more)
        self._policy = policy
        self._denied = DeniedIds(self.name, policy.denied_host_uids, policy.denied_host_gids)

    async def fingerprint(self) -> DriverFingerprint:
        """Report the driver as detected only if the operator enabled it."""
        if not self._policy.enabled:
            return DriverFingerprint(detected=False, healthy=False, description="disabled")
        return DriverFingerprint(detected=True, healthy=True, description="Healthy")

    def validate(self, config: dict[str, Any]) -> list[str]:
        """Return every error in a task's config."""
        errors = problems(config, RawExecTaskConfig)
        if not errors:
            parsed = decode(config, RawExecTaskConfig)
            if not parsed.command:
                errors.append("command must not be empty")
            if parsed.work_dir and not os.path.isabs(parsed.work_dir):
                errors.append(f"work_dir must be an absolute path, not {parsed.work_dir!r}")
            if not -1000 <= parsed.oom_score_adj <= 1000:
                errors.append(
                    f"oom_score_adj must be between -1000 and 1000, not {parsed.oom_score_adj}"
                )
            if parsed.cgroup_v2_override and parsed.cgroup_v1_override:
                errors.append("only one of cgroup_v1_override and cgroup_v2_override may be set")
        return errors

    async def start(self, task: TaskConfig) -> Started:
        """Start the process under the allocation's supervisor. Raises DriverError."""
        if not self._policy.enabled:
            raise DriverError("raw_exec is disabled on this node")
        if errors := self.validate(task.config):
            raise DriverError(f"failed to parse config: {'; '.join(errors)}")
        request = await asyncio.to_thread(self._request, task)
        if task.volumes:
            await asyncio.to_thread(link_volumes, task)
        return await self._launch(task, request)

    def exec(
        self, task_id: str, command: list[str], *, tty: bool, inputs: AsyncIterator[ExecInput]
    ) -> AsyncIterator[ExecOutput]:
        """Run a program alongside the task, with its environment, user and group."""
        task = self._find(task_id)
        if not command:
            raise DriverError("a command is required")
        # The supervisor adds the task's own environment.
        env = {"TERM": "xterm"} if tty else {}
        path = _lookup(command[0], task.config, self._env(task.config, []))
        return self._exec_in_task(task, command, path, env, tty=tty, inputs=inputs)

    # -- internals ---------------------------------------------------------------------------------

    def _request(self, task: TaskConfig) -> dict[str, Any]:
        """Build the supervisor request. Blocks briefly to look up users and files."""
        config = decode(task.config, RawExecTaskConfig)
        env = self._env(task, config.denied_envvars)
        user = host_user(task.user)
        self._denied.check(user)
        # -1 keeps the agent's IDs.
        switches = bool(task.user) and os.getuid() == 0
        uid, gid, groups = (user.uid, user.gid, user.groups) if switches else (-1, -1, [])
        name = f"{task.alloc_id}.{task.task}.{task.attempt}.scope"
        v1 = config.cgroup_v1_override
        pairs = [p for m in (v1 if isinstance(v1, list) else [v1]) for p in m.items()]
        join = cgroups.overrides(self._hierarchies, config.cgroup_v2_override, pairs)
        task_cgroups: list[str] = []
        if not join:
            task_cgroups = cgroups.task_folders(self._hierarchies, self._cgroup_parent, name)
            cgroups.enable_controllers(self._hierarchies, self._cgroup_parent)
        path = _lookup(config.command, task, env)
        return {
            "key": key_of(task),
            "argv": [config.command, *config.args],
            "path": path,
            "env": env,
            "cwd": config.work_dir or task.paths.task,
            "uid": uid,
            "gid": gid,
            "groups": groups,
            "cgroups": task_cgroups,
            "join": join,
            "mark": f"{task.id}/{task.attempt}",
            "oom_score_adj": config.oom_score_adj,
            "network": _network(task),
            "logs": logs_of(task),
        }


def _network(task: TaskConfig) -> dict[str, Any] | None:
    """Describe the network that the task joins. Only mounts of files in /etc apply, since they belong to the network."""
    if not task.network_namespace:
        return None
    files = {m.host_path: m.task_path for m in task.mounts if m.task_path.startswith("/etc/")}
    return {"namespace": task.network_namespace, "hostname": task.hostname, "files": files}


def _lookup(command: str, task: TaskConfig, env: Mapping[str, str]) -> str:
    """Resolve a command to an executable path. Raises DriverError if there is none."""
    task_dir = task.paths.task
    if "/" in command:
        candidates = [os.path.normpath(os.path.join(task_dir, command))]
    else:
        candidates = [os.path.join(task.paths.local, command), os.path.join(task_dir, command)]
    for path in candidates:
        if os.path.isfile(path):
            if not os.access(path, os.X_OK):
                raise DriverError(f"failed to launch command: {path} is not executable")
            return path
    on_path = None if "/" in command else shutil.which(command, path=env.get("PATH", DEFAULT_PATH))
    if on_path is None:
        raise DriverError(f"failed to launch command: executable file {command!r} not found")
    return on_path
