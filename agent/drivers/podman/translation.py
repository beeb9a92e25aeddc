"""Translate Podman's options into the Docker driver's, and add those that Docker lacks to its request. Pure."""

import fnmatch
import re
from collections.abc import Iterator
from typing import Any

import msgspec

from nomadpy.agent.drivers.base import TaskConfig
from nomadpy.agent.drivers.config_schema import decode, problems
from nomadpy.agent.drivers.docker.container_config import validation
from nomadpy.agent.drivers.docker.container_config.permissions import ConfigRefusedError, denied
from nomadpy.agent.drivers.docker.policy import AllowedModes, DockerPolicy, GCPolicy, LoggingConfig
from nomadpy.agent.drivers.podman.config import Logging, PodmanPolicy, PodmanTaskConfig

_SAME_AS_DOCKER = (
    "args auth_soft_fail cap_add cap_drop command cpu_cfs_period cpu_hard_limit entrypoint"
    " extra_hosts force_pull hostname image image_pull_timeout init labels oom_score_adj pids_limit"
    " port_map ports privileged readonly_rootfs sysctl tmpfs tty ulimit volumes"
)
_UNSUPPORTED = {
    "init_path": "set init_path in the node's containers.conf",
    **dict.fromkeys(("arch", "os", "variant"), "refer to that platform's image by its digest"),
}
# Not `O`, whose upperdir and workdir can be anywhere on the host, nor `dev`, `suid` and `idmap`.
_VOLUME_OPTIONS = re.compile(r"r[ow]|[zZU]|(no)?exec|nodev|nosuid|r?(bind|private|slave|shared)")
_SIZE = re.compile(r"([0-9]{1,15})([bkmg]?)", re.IGNORECASE)
_DEVICE = re.compile(r"(/[^:]+)(?::(/[^:]+))?(?::([rwm]{1,3}))?")
_OWN_USERNS = re.compile(r"host|nomap|(auto|keep-id)(:(size|uid|gid)=\d+(,(size|uid|gid)=\d+)*)?")
_OWN_IPC = ("private", "shareable", "none")
_ARCHIVES = ("docker-archive:", "oci-archive:")


class EnginePolicy(DockerPolicy, frozen=True, kw_only=True):
    """Podman's settings in the Docker driver's terms."""

    @property
    def plugin(self) -> str:
        """See DockerPolicy."""
        return "podman"


def engine_policy(policy: PodmanPolicy, endpoint: str) -> EnginePolicy:
    """Return the settings for one socket."""
    return EnginePolicy(
        endpoint=endpoint,
        allow_privileged=policy.allow_privileged,
        allow_caps=policy.allow_caps,
        allow_log_drivers=["*"],
        allow_security_opts=policy.allow_security_opts,
        allowed_modes=AllowedModes(network=policy.allowed_modes.network),
        private_images=policy.private_images,
        auth=policy.auth,
        volumes=policy.volumes,
        gc=GCPolicy(**msgspec.structs.asdict(policy.gc)),
        logging=LoggingConfig(**_logging(policy.logging)),
        extra_labels=policy.extra_labels,
        pids_limit=policy.pids_limit,
        disable_log_collection=policy.disable_log_collection,
    )


def config_errors(config: dict[str, Any]) -> list[str]:
    """Return every config error that can be detected without knowing the node."""
    if errors := problems(config, PodmanTaskConfig):
        return errors
    parsed = decode(config, PodmanTaskConfig)
    return list(_own_errors(parsed)) or validation.config_errors(docker_config(parsed, ""))


def logging_errors(logging: Logging) -> Iterator[str]:
    """Other drivers and options, such as `path`, would let a job write to any file on the host."""
    if logging.driver not in ("", "nomad", "journald"):
        yield f'logging: driver must be "nomad" or "journald", not {logging.driver!r}'
    for name in logging.options:
        if name != "tag" or logging.driver != "journald":
            yield f'logging: option {name!r} is not supported; the only one is "tag", for journald'


def docker_config(config: PodmanTaskConfig, alloc_id: str) -> dict[str, Any]:
    """Return a valid config in the Docker driver's terms, without the options that `finish_request` applies."""
    addresses = [*config.static_ips, config.ipv4_address, config.ipv6_address]
    options = {name: getattr(config, name) for name in _SAME_AS_DOCKER.split()} | {
        "work_dir": config.working_dir,
        "network_mode": _container_mode(config.network_mode, alloc_id),
        "mac_address": config.static_mac,
        "ipv4_address": next((ip for ip in addresses if ip and ":" not in ip), ""),
        "ipv6_address": next((ip for ip in addresses if ":" in ip), ""),
        "shm_size": _bytes(config.shm_size),
        "devices": [_device(device) for device in config.devices],
        "security_opt": [
            *config.security_opt,
            *(f"label={option}" for option in config.selinux_opts),
            *([f"apparmor={config.apparmor_profile}"] if config.apparmor_profile else []),
        ],
    }
    if config.logging.driver:
        options["logging"] = _logging(config.logging)
    if auth := config.auth:
        options["auth"] = {
            name: getattr(auth, name) for name in ("username", "password", "variable")
        }
    return options


def check_permissions(config: PodmanTaskConfig, policy: PodmanPolicy) -> None:
    """Check what the Docker driver does not see. Raises ConfigRefusedError."""
    if policy.allow_privileged:
        return
    engine, modes = engine_policy(policy, ""), policy.allowed_modes
    if config.privileged:
        raise denied(engine, "privileged", "allow_privileged")
    own_ipc = config.ipc_mode in _OWN_IPC or config.ipc_mode.startswith("task:")
    for option, mode, is_own, kind in (
        ("ipc_mode", config.ipc_mode, own_ipc, "ipc"),
        ("userns", config.userns, _OWN_USERNS.fullmatch(config.userns), "userns"),
    ):
        allowed = any(fnmatch.fnmatchcase(mode, pattern) for pattern in getattr(modes, kind))
        if mode and not (is_own or allowed):
            raise denied(engine, f"{option} {mode!r}", f"allowed_modes {{ {kind} }}")


def finish_request(body: dict[str, Any], config: PodmanTaskConfig, task: TaskConfig) -> None:
    """Add Podman's own options to a "create container" request. Raises ConfigRefusedError."""
    host = body["HostConfig"]
    # Podman would apply a default limit of its own.
    host.setdefault("PidsLimit", -1)
    endpoints = body.get("NetworkingConfig", {}).get("EndpointsConfig", {})
    if "bridge" in endpoints:
        # Podman's bridge has another name, which the operator can change.
        endpoints["default"] = endpoints.pop("bridge")
    if config.userns:
        host["UsernsMode"] = config.userns
    if config.ipc_mode:
        host["IpcMode"] = _container_mode(config.ipc_mode, task.alloc_id)
    if config.memory_reservation:
        reserved_mb = task.resources.memory.memory_mb if task.resources else 0
        host["MemoryReservation"] = _bytes(config.memory_reservation)
        if reserved_mb and host["MemoryReservation"] > reserved_mb << 20:
            raise ConfigRefusedError(
                f"memory_reservation {config.memory_reservation!r} exceeds the task's memory of {reserved_mb} MiB"
            )
    if config.memory_swap:
        host["MemorySwap"] = -1 if config.memory_swap == "-1" else _bytes(config.memory_swap)
    if config.memory_swappiness is not None:
        host["MemorySwappiness"] = config.memory_swappiness
    for mount in host.get("Mounts", []):
        # Podman joins a mount's fields with commas and parses the result, so one could add a second source.
        for path in (mount["Source"], mount["Target"]):
            if re.search(r'[,"\n]', path):
                raise ConfigRefusedError(
                    f"cannot mount {path!r}: the path contains a comma, quote or newline"
                )


def _own_errors(config: PodmanTaskConfig) -> Iterator[str]:
    for option, advice in _UNSUPPORTED.items():
        if getattr(config, option):
            yield f"{option} is not supported: {advice}"
    if config.image.startswith(_ARCHIVES):
        yield "image: archives are not supported; use a registry, or run `podman load` on the node"
    if config.auth and not config.auth.tls_verify:
        yield (
            "auth: tls_verify = false is not supported; mark the registry as insecure in the"
            " node's registries.conf"
        )
    yield from logging_errors(config.logging)
    for option in ("memory_reservation", "memory_swap", "shm_size"):
        size = getattr(config, option)
        if size and not _SIZE.fullmatch(size) and (option, size) != ("memory_swap", "-1"):
            yield f'{option} must be a size such as "64m", not {size!r}'
    if not 0 <= (config.memory_swappiness or 0) <= 100:
        yield f"memory_swappiness must be between 0 and 100, not {config.memory_swappiness}"
    if config.pids_limit < 0:
        yield f"pids_limit must not be negative, not {config.pids_limit}: remove it for no limit"
    for device in config.devices:
        if not _DEVICE.fullmatch(device):
            yield f"device {device!r} must be HOST_PATH[:CONTAINER_PATH][:PERMISSIONS]"
    for volume in config.volumes:
        for option in ",".join(volume.split(":")[2:]).split(","):
            if option and not _VOLUME_OPTIONS.fullmatch(option):
                yield f"volume {volume!r}: option {option!r} is not supported"
    addresses = [*config.static_ips, config.ipv4_address, config.ipv6_address]
    families = [":" in ip for ip in addresses if ip]
    if len(families) != len(set(families)):
        yield "static_ips, ipv4_address and ipv6_address may set only one address of each IP version"


def _logging(logging: Logging) -> dict[str, Any]:
    return {"type": "journald" if logging.driver == "journald" else "", "config": logging.options}


def _container_mode(mode: str, alloc_id: str) -> str:
    """Turn `task:NAME` into a reference to that task's container."""
    return f"container:{mode[5:]}-{alloc_id}" if mode.startswith("task:") else mode


def _device(text: str) -> dict[str, str]:
    match = _DEVICE.fullmatch(text)
    assert match is not None
    return {
        "host_path": match[1],
        "container_path": match[2] or "",
        "cgroup_permissions": match[3] or "rwm",
    }


def _bytes(size: str) -> int:
    match = _SIZE.fullmatch(size)
    return int(match[1]) << 10 * "bkmg".index(match[2].lower()) if match else 0
