"""Keep the jobs of a team's namespace away from the host and from other teams, even on nodes that allow more. Pure."""

import posixpath
from collections.abc import Iterator
from typing import Any

from msgspec.structs import replace

from nomadpy.models.access.namespace import DEFAULT_MAX_PROCESSES, Namespace, Team
from nomadpy.models.jobs.capabilities import DEFAULT_CAPS
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.task import Task
from nomadpy.server.workloads.job_admission.task_networks import network_escapes, with_own_network
from nomadpy.state.tables.service_blocks import service_blocks

_CONTAINERS = ("docker", "podman")
_SANDBOXES = ("exec", "java")
_DRIVERS = (*_CONTAINERS, *_SANDBOXES)
_HOST_OPTIONS = frozenset(
    "privileged devices cpuset_cpus load volume_driver init_path apparmor_profile selinux_opts memory_swap".split()
)
_KERNEL_NAMESPACES = frozenset("pid_mode ipc_mode uts_mode userns_mode userns cgroupns".split())
_PRIVATE_MODES = ("private", "none", "shareable", "auto")


def with_team_defaults(job: Job, namespace: Namespace | None) -> tuple[Job, list[str]]:
    """Give a team's job the networks and limits that it lacks. Also returns a warning for each value that is overridden."""
    if namespace is None or namespace.team is None:
        return job, []
    warnings: list[str] = []
    groups = [
        replace(
            with_own_network(group),
            tasks=[_limited(task, namespace.team, warnings) for task in group.tasks or ()],
        )
        for group in job.task_groups or ()
    ]
    return replace(job, task_groups=groups), warnings


def team_errors(job: Job, namespace: Namespace) -> list[str]:
    """Return what a team's job may not use."""
    if namespace.team is None:
        return []
    problems = [problem for group in job.task_groups or () for problem in _group_problems(group)]
    errors = [
        f'{problem}, which team namespace "{namespace.name}" does not allow: remove it, or ask an operator to run the job in another namespace'
        for problem in problems
    ]
    if with_team_defaults(job, namespace)[0] != job:
        errors.append(
            f'this version of the job lacks the limits of team namespace "{namespace.name}": submit its file again'
        )
    return errors + network_escapes(job, namespace, strict=True)[0]


def _limited(task: Task, team: Team, warnings: list[str]) -> Task:
    config, resources = dict(task.config or {}), task.resources
    requested = _number(config.get("pids_limit"))
    # Nodes already limit sandboxes, and reject a task that asks for more than they allow.
    has_default = (
        task.driver in _SANDBOXES
        and not config.get("pids_limit")
        and team.max_processes >= DEFAULT_MAX_PROCESSES
    )
    if task.driver in _DRIVERS and not has_default and not 0 < requested <= team.max_processes:
        if config.get("pids_limit"):
            warnings.append(
                f'task "{task.name}": pids_limit is set to the namespace\'s limit of {team.max_processes}'
            )
        task = replace(task, config=config | {"pids_limit": team.max_processes})
    limit_mb = _number(config.get("memory_hard_limit"))
    if resources is not None and limit_mb > resources.memory_mb:
        warnings.append(
            f'task "{task.name}" reserves its whole memory limit of {limit_mb} MiB, because it is in a team namespace'
        )
        task = replace(task, resources=replace(resources, memory_mb=limit_mb, memory_max_mb=0))
    return task


def _number(value: object) -> int:
    """Return a driver option's value, or -1 unless it is a literal that is not negative."""
    text = str(value).removesuffix(".0")
    return int(text) if text.isdecimal() and len(text) < 10 else -1


def _group_problems(group: TaskGroup) -> Iterator[str]:
    for network in group.networks or ():
        if network.mode not in ("", "bridge", "none"):
            yield f'group "{group.name}" uses network mode "{network.mode}"'
    for _, service in service_blocks(group):
        if service.address:
            yield f'service "{service.name}" sets address'
    for task in group.tasks or ():
        if task.driver not in _DRIVERS:
            yield f'task "{task.name}" uses the driver "{task.driver}" instead of one of {", ".join(_DRIVERS)}'
        if task.csi_plugin_config is not None:
            yield f'task "{task.name}" is a CSI plugin'
        for option, value in (task.config or {}).items():
            if value and (problem := _option_problem(option, value)):
                yield f'task "{task.name}" {problem}'


def _option_problem(option: str, value: Any) -> str:
    """Only a client can resolve a variable, so one counts as the worst value."""
    items = value if isinstance(value, list) else [value]
    if "${" in option:
        return "has a variable in a config key"
    if option in _HOST_OPTIONS or (option in _KERNEL_NAMESPACES and value not in _PRIVATE_MODES):
        return f"sets {option}"
    if option in ("memory_hard_limit", "oom_score_adj") and _number(value) < 0:
        return f"sets {option} to a variable or a negative number"
    if option == "cap_add" and (
        added := [
            name
            for name in map(str, items)
            if name.lower().removeprefix("cap_") not in DEFAULT_CAPS
        ]
    ):
        return f"adds the capabilities {', '.join(added)}"
    if option == "security_opt" and not all(
        str(item).startswith("no-new-privileges") for item in items
    ):
        return "sets a security_opt other than no-new-privileges"
    if option == "ulimit" and any(word in str(value).lower() for word in ("rtprio", "nice", "${")):
        return "sets a ulimit for scheduling priority, or one with a variable"
    if option in ("volumes", "mount", "mounts") and not all(map(_is_own_mount, items)):
        return "mounts something other than a relative path in its allocation or a volume block"
    return ""


def _is_own_mount(mount: Any) -> bool:
    if isinstance(mount, dict):
        if any("${" in key for key in mount) or mount.get("type") not in ("bind", "tmpfs"):
            return False
        source = str(mount.get("source") or "")
    else:
        source = str(mount).partition(":")[0]
    path = posixpath.normpath(posixpath.join("task", source))
    return "${" not in source and not path.startswith(("/", "."))
