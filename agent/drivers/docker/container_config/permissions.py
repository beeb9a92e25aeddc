"""Check a task's Docker options against the operator's permissions. Pure."""

import fnmatch
import posixpath
import re
from collections.abc import Callable, Iterable

from msgspec.structs import replace

from nomadpy.agent.drivers.base import DriverError, TaskConfig
from nomadpy.agent.drivers.docker.policy import DockerPolicy, DockerTaskConfig

_DEFAULT_NETWORKS = ("", "default", "bridge", "none")
_RESTRICTIVE_OPTIONS = ("no-new-privileges", "no-new-privileges[=:]true")


class ConfigRefusedError(DriverError):
    """The container cannot be created as requested."""

    code = "docker-config"


def check_permissions(
    config: DockerTaskConfig,
    task: TaskConfig,
    policy: DockerPolicy,
    resolve: Callable[[str], str] = posixpath.normpath,
) -> None:
    """Raise ConfigRefusedError, naming the setting, for an option that the operator does not allow."""
    if task.grants:
        if not policy.allow_grants:
            raise denied(policy, "a grant", "allow_grants")
        config = _without_granted(config, task.grants, resolve)
    if _is_sibling(config.pid_mode, task):
        config = replace(config, pid_mode="")
    _check_host_access(config, policy)
    _check_network(config, task, policy)
    if config.load and not policy.allow_image_load:
        # An archive names its own tags, so it can replace the images of other jobs.
        raise denied(policy, "load", "allow_image_load")
    if config.logging is not None:
        driver = config.logging.type or config.logging.driver or "json-file"
        is_granted = f"log-driver={driver}" in task.grants
        if not is_granted and not _matches(driver, policy.allow_log_drivers):
            raise denied(policy, f"logging type {driver!r}", "allow_log_drivers")
    for option in config.security_opt:
        if not _matches(option, (*_RESTRICTIVE_OPTIONS, *policy.allow_security_opts)):
            raise denied(policy, f"security_opt {option[:60]!r}", "allow_security_opts")


def check_granted_path(path: str, real: str) -> None:
    """Raise ConfigRefusedError if a granted path leads elsewhere, except through the distribution's standard symlinks."""
    standard = re.sub(r"^/var(?=/run(/|$))", "", path)
    standard = re.sub(r"^(?=/(s?bin|lib|lib64)(/|$))", "/usr", standard)
    if real not in (path, standard) and (path, real) != ("/etc/os-release", "/usr/lib/os-release"):
        raise ConfigRefusedError(
            f"a grant does not follow symlinks, and {path} leads to {real!r}: if that is intended, use and grant that path"
        )


def _without_granted(
    config: DockerTaskConfig, grants: list[str], resolve: Callable[[str], str]
) -> DockerTaskConfig:
    devices = []
    for device in config.devices:
        path = posixpath.normpath(device.host_path)
        if f"device={path}" in grants and ".." not in device.host_path:
            check_granted_path(path, resolve(path))
        else:
            devices.append(device)
    return replace(
        config,
        devices=devices,
        privileged=config.privileged and "privileged" not in grants,
        runtime="" if f"runtime={config.runtime}" in grants else config.runtime,
        security_opt=[name for name in config.security_opt if f"security-opt={name}" not in grants],
    )


def _check_host_access(config: DockerTaskConfig, policy: DockerPolicy) -> None:
    """Reject access to the host's devices, namespaces and runtimes."""
    if config.privileged and not policy.allow_privileged:
        raise ConfigRefusedError("Docker privileged mode is disabled on this Nomad agent")
    if config.devices and not policy.allow_privileged:
        raise ConfigRefusedError(
            f"host devices require allow_privileged in the {policy.plugin} plugin"
        )
    for option in config.security_opt:
        if option.endswith("unconfined") and not policy.allow_privileged:
            raise ConfigRefusedError(f"security_opt {option!r} requires allow_privileged")
    if config.runtime and config.runtime not in policy.allow_runtimes:
        allowed = ", ".join(policy.allow_runtimes)
        raise ConfigRefusedError(f"requested runtime {config.runtime!r} is not allowed: {allowed}")
    modes = (
        ("pid_mode", config.pid_mode, policy.allowed_modes.pid, ("", "private")),
        (
            "ipc_mode",
            config.ipc_mode,
            policy.allowed_modes.ipc,
            ("", "private", "shareable", "none"),
        ),
        ("userns_mode", config.userns_mode, policy.allowed_modes.userns, ("",)),
        ("uts_mode", config.uts_mode, policy.allowed_modes.uts, ("", "private")),
    )
    for name, value, allowed_values, harmless in modes:
        if value not in harmless and value not in allowed_values and not policy.allow_privileged:
            raise ConfigRefusedError(f"{name} {value!r} is not in the plugin's allowed_modes")


def _check_network(config: DockerTaskConfig, task: TaskConfig, policy: DockerPolicy) -> None:
    allowed, mode = policy.allowed_modes.network, config.network_mode
    if _matches(mode or "bridge", allowed):
        return
    if mode not in _DEFAULT_NETWORKS and not _is_sibling(mode, task):
        raise denied(policy, f"network_mode {mode!r}", "allowed_modes { network }")
    if config.mac_address or config.ipv4_address or config.ipv6_address:
        # All namespaces share the default bridge, where a chosen address can be another container's.
        raise denied(
            policy, "a fixed MAC or IP address on this network", "allowed_modes { network }"
        )


def _is_sibling(mode: str, task: TaskConfig) -> bool:
    """Whether a mode joins another container of the same allocation."""
    return mode.startswith("container:") and mode.endswith(f"-{task.alloc_id}")


def _matches(value: str, patterns: Iterable[str]) -> bool:
    return any(fnmatch.fnmatchcase(value, pattern) for pattern in patterns)


def denied(policy: DockerPolicy, what: str, setting: str) -> ConfigRefusedError:
    """Return the error for an option that a plugin setting forbids."""
    return ConfigRefusedError(
        f"{what} is not allowed on this node: remove it, or ask the operator to change"
        f' {setting} in plugin "{policy.plugin}"'
    )
