"""Load the seccomp profiles in a task's `security_opt`, because the daemon expects their contents rather than a path."""

import json
import posixpath

import msgspec

from nomadpy.agent.alloc_dir.safe_directories import OutsideError, pinned_file
from nomadpy.agent.drivers.base import DriverError, TaskConfig, translated
from nomadpy.agent.drivers.config_schema import decode
from nomadpy.agent.drivers.docker.container_config.mounts import SEEN
from nomadpy.agent.drivers.docker.policy import DockerPolicy, DockerTaskConfig
from nomadpy.hcl.text_files import read_text

MAX_BYTES = 1 << 20
_PREFIXES = ("seccomp=", "seccomp:")
_DENY_ACTIONS = ("SCMP_ACT_ERRNO", "SCMP_ACT_KILL", "SCMP_ACT_KILL_PROCESS", "SCMP_ACT_KILL_THREAD")


def with_profiles(task: TaskConfig, policy: DockerPolicy) -> TaskConfig:
    """Return the task with its seccomp profiles inlined. Blocking. The config must be valid.

    Raises DriverError if a file is missing, is not a profile, or is in a location that the task cannot mount.
    """
    options = decode(task.config, DockerTaskConfig).security_opt
    read = [_read(option, task, policy) for option in options]
    if read == options:
        return task
    return msgspec.structs.replace(task, config={**task.config, "security_opt": read})


def _read(option: str, task: TaskConfig, policy: DockerPolicy) -> str:
    value = option[len(_PREFIXES[0]) :]
    if not option.startswith(_PREFIXES) or value == "unconfined":
        return option
    text = value if value.lstrip().startswith("{") else _file(value, task, policy)
    try:
        profile = json.loads(text)
        default = profile["defaultAction"]
    except (ValueError, TypeError, KeyError) as error:
        raise DriverError(
            f"security_opt: {value[:100]!r} is not a valid seccomp profile"
        ) from error
    if default not in _DENY_ACTIONS and not policy.allow_privileged:
        raise DriverError(
            f"security_opt: a seccomp profile with defaultAction {default!r} allows unlisted system "
            f"calls, which requires allow_privileged in the {policy.plugin} plugin"
        )
    return f"{_PREFIXES[0]}{json.dumps(profile)}"


def _file(name: str, task: TaskConfig, policy: DockerPolicy) -> str:
    host_path = translated(name, SEEN, task.paths)
    path = posixpath.join(task.paths.task, host_path)
    root = "/" if policy.volumes.enabled else posixpath.dirname(task.paths.alloc)
    try:
        with pinned_file(path, root) as pinned, open(pinned, "rb") as file:
            data = file.read(MAX_BYTES + 1)
        if len(data) <= MAX_BYTES:
            return read_text(data)
    except OutsideError as error:
        raise DriverError(
            f"security_opt: the seccomp profile {name!r} is outside the allocation, which requires "
            f"volumes to be enabled in the {policy.plugin} plugin. Download it with an artifact block, or "
            "specify it inline"
        ) from error
    except (OSError, ValueError) as error:
        raise DriverError(
            f"security_opt: the seccomp profile {name!r} cannot be read: {error}"
        ) from error
    raise DriverError(f"security_opt: the seccomp profile {name!r} is larger than 1 MiB")
