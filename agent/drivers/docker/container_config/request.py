"""Translate a task into a Docker Engine "create container" request. Pure.

Takes the task, the operator's policy, and a function that resolves symlinks on the host. Returns the JSON body and
the port mappings. Raises ConfigRefusedError if the policy forbids the config or its options conflict.
"""

from __future__ import annotations

import fnmatch
import posixpath
from collections.abc import Callable
from typing import Any

import msgspec

from nomadpy.agent.drivers.base import (
    TaskConfig,
    TaskMount,
    TaskPaths,
    TaskVolume,
    translated,
)
from nomadpy.agent.drivers.config_schema import decode, problems, seconds
from nomadpy.agent.drivers.docker.container_config.permissions import (
    ConfigRefusedError,
    check_permissions,
)
from nomadpy.agent.drivers.docker.policy import (
    LABEL_PREFIX,
    DockerPolicy,
    DockerTaskConfig,
    LoggingConfig,
    Mount,
)
from nomadpy.agent.drivers.isolation.capabilities import DEFAULT_CAPS
from nomadpy.models.allocations.reserved_directories import AGENT_FOLDERS
from nomadpy.models.jobs.resources import PortMapping

__all__ = [
    "HOST_KEYS",
    "NVIDIA_DEVICES",
    "SEEN",
    "ConfigRefusedError",
    "ContainerSpec",
    "config_errors",
    "container_labels",
    "container_name",
    "container_spec",
    "is_of",
    "is_ours",
    "joins_network",
    "name_options",
]

_MEGABYTE = 1024 * 1024
_MIN_CPU_SHARES = 2
_MAX_CPU_SHARES = 262144
# While the agent is down, the daemon's log files are the only copy.
_DEFAULT_LOGGING = {"max-file": "2", "max-size": "20m"}
_PROPAGATION = {"private": "rprivate", "host-to-task": "rslave", "bidirectional": "rshared"}
NVIDIA_DEVICES = "NVIDIA_VISIBLE_DEVICES"
# A container's directories as seen from inside.
SEEN = TaskPaths(alloc="/alloc", task="/", local="/local", secrets="/secrets", logs="/alloc/logs")
# Keys that refer to host files. The container side of a volume or mount is translated here.
HOST_KEYS = frozenset(("devices", "load", "logging", "mount", "mounts", "volumes"))


class ContainerSpec(msgspec.Struct, frozen=True, kw_only=True):
    """A "create container" request body and related details.

    ports: maps labels to container ports.
    """

    body: dict[str, Any]
    ports: dict[str, int]
    tty: bool


def config_errors(config: dict[str, Any]) -> list[str]:
    """Return every config error that can be detected without knowing the node."""
    found = problems(config, DockerTaskConfig)
    if found:
        return found
    parsed = decode(config, DockerTaskConfig)
    if not parsed.image and not parsed.load:
        found.append("image must not be empty")
    if parsed.image_pull_timeout:
        try:
            seconds(parsed.image_pull_timeout, "image_pull_timeout")
        except ValueError as error:
            found.append(str(error))
    if parsed.isolation:
        found.append(
            "isolation is only supported on Windows; use runtime to select a different kind of isolation"
        )
    if parsed.oom_score_adj is not None and not 0 <= parsed.oom_score_adj <= 1000:
        found.append(f"oom_score_adj must be between 0 and 1000, not {parsed.oom_score_adj}")
    if parsed.auth is not None and parsed.auth.variable and parsed.auth.password:
        found.append("auth: only one of password and variable may be set")
    for mount in (*parsed.mount, *parsed.mounts):
        if mount.type not in ("bind", "volume", "tmpfs"):
            found.append(f"unknown mount type {mount.type!r}; use bind, volume or tmpfs")
        if mount.type == "tmpfs" and mount.source:
            found.append(f"mount {mount.target}: a tmpfs mount cannot have a source")
        if mount.type == "bind" and not mount.source:
            found.append(f"mount {mount.target}: a bind mount requires a source")
    for volume in parsed.volumes:
        if not 2 <= len(volume.split(":")) <= 3:
            found.append(f"volume {volume!r} must be HOST:CONTAINER or HOST:CONTAINER:MODE")
    for name, value in parsed.ulimit.items():
        if not all(part.removeprefix("-").isdecimal() for part in value.split(":", 1)):
            found.append(f"ulimit {name}={value!r} must be SOFT or SOFT:HARD")
    if parsed.ports and parsed.port_map:
        found.append("only one of ports and port_map may be set")
    return found


def container_spec(
    task: TaskConfig,
    policy: DockerPolicy,
    *,
    image: str,
    core_mhz: float = 0.0,
    resolve: Callable[[str], str] = posixpath.normpath,
    network_of: str = "",
) -> ContainerSpec:
    """Return what to create. image: the id of the image that is there. core_mhz: needed for cpu_hard_limit.

    network_of: the container whose network this one shares, for a task that joins its group's network.

    Raises ConfigRefusedError; ValueError when `config_faults` was not asked first.
    """
    config = decode(task.config, DockerTaskConfig)
    check_permissions(config, task, policy)
    mapped = _mapped_ports(config, task)
    joins = joins_network(config, task)
    if joins and config.port_map:
        raise ConfigRefusedError(
            "port_map cannot be used with a group network: set `to` in the group's port block instead"
        )
    endpoint = _endpoint(config)
    if joins and endpoint:
        raise ConfigRefusedError(
            "network_aliases, ipv4_address and ipv6_address cannot be used with a group network: set "
            "network_mode to the Docker network they apply to"
        )
    network = f"container:{network_of}" if joins else config.network_mode or "bridge"
    publishes = network not in ("host", "none") and not network.startswith("container:")
    if config.mac_address and publishes:
        # Daemons read it here from API 1.44 on, and from 1.52 on only here.
        endpoint["MacAddress"] = config.mac_address
    logging = _logging(config, policy)
    host: dict[str, Any] = {
        "Binds": _binds(config, task, policy, resolve),
        "Mounts": _mounts(config, task, policy, resolve),
        "NetworkMode": network,
        "LogConfig": {"Type": logging.type, "Config": logging.config},
        "RestartPolicy": {"Name": ""},
        **_limits(config, task, policy, core_mhz),
        **_isolation(config, task, policy),
        **({} if joins else name_options(config)),
    }
    inside = sorted(set(mapped.values()))
    if publishes:
        host["PortBindings"] = _port_bindings(task, mapped)
    _drop_empty(host)
    body: dict[str, Any] = {
        "Image": image,
        "Env": [f"{name}={value}" for name, value in sorted(task.env.items())],
        # Ours come last: a job must not pass its container off as that of another allocation.
        "Labels": {**config.labels, **container_labels(task, policy.extra_labels)},
        "User": task.user,
        "WorkingDir": config.work_dir,
        # With a shared network these belong to the other container, see docker/join.py.
        "Hostname": "" if joins else config.hostname,
        "MacAddress": "" if joins else config.mac_address,
        "Tty": config.tty,
        "OpenStdin": config.interactive,
        "Entrypoint": config.entrypoint,
        "Cmd": [config.command, *config.args] if config.command else config.args,
        "ExposedPorts": {f"{port}/{kind}": {} for port in inside for kind in ("tcp", "udp")}
        if publishes
        else {},
        "HostConfig": host,
    }
    if config.healthchecks.disable:
        body["Healthcheck"] = {"Test": ["NONE"]}
    if endpoint:
        body["NetworkingConfig"] = {"EndpointsConfig": {network: endpoint}}
    _drop_empty(body)
    return ContainerSpec(
        body=body,
        ports=mapped,
        tty=config.tty,
    )


def joins_network(config: DockerTaskConfig, task: TaskConfig) -> bool:
    """Whether the container starts in its group's network; a `network_mode` of its own config wins."""
    return bool(task.network_namespace) and not config.network_mode


def name_options(config: DockerTaskConfig) -> dict[str, Any]:
    """How names are resolved in the container that has the network."""
    return {
        "Dns": config.dns_servers,
        "DnsSearch": config.dns_search_domains,
        "DnsOptions": config.dns_options,
        "ExtraHosts": config.extra_hosts,
    }


def container_name(task: TaskConfig) -> str:
    """`<task>-<allocation>`, as Nomad names its containers."""
    return f"{task.task}-{task.alloc_id}"


def is_ours(labels: dict[str, str] | None, task: TaskConfig) -> bool:
    """Whether a container with this task's name and these labels was created for the task."""
    named = (labels or {}).get(f"{LABEL_PREFIX}task_name", task.task)
    return is_of(labels, task.alloc_id) and named == task.task


def is_of(labels: dict[str, str] | None, alloc_id: str) -> bool:
    """Whether a container with these labels was made for a task of this allocation."""
    return (labels or {}).get(f"{LABEL_PREFIX}alloc_id") == alloc_id


def _isolation(config: DockerTaskConfig, task: TaskConfig, policy: DockerPolicy) -> dict[str, Any]:
    result: dict[str, Any] = {
        "Privileged": config.privileged,
        "ReadonlyRootfs": config.readonly_rootfs,
        "Init": config.init,
        "Runtime": config.runtime,
        "SecurityOpt": config.security_opt,
        "PidMode": "" if config.pid_mode == "private" else config.pid_mode,
        "IpcMode": config.ipc_mode,
        "UsernsMode": config.userns_mode,
        "UTSMode": "" if config.uts_mode == "private" else config.uts_mode,
        "CgroupnsMode": config.cgroupns,
        "GroupAdd": config.group_add,
        "Sysctls": config.sysctl,
        "StorageOpt": config.storage_opt,
        "ShmSize": config.shm_size,
        "Tmpfs": dict(_path_and_options(entry) for entry in config.tmpfs),
        "VolumeDriver": config.volume_driver,
        "Ulimits": [_ulimit(name, value) for name, value in config.ulimit.items()],
        "Devices": [
            {
                "PathOnHost": device.host_path,
                "PathInContainer": device.container_path or device.host_path,
                "CgroupPermissions": device.cgroup_permissions,
            }
            for device in config.devices
        ]
        + [
            {
                "PathOnHost": device.host_path,
                "PathInContainer": device.task_path,
                "CgroupPermissions": device.permissions,
            }
            for device in task.devices
        ],
    }
    if NVIDIA_DEVICES in task.device_env and not config.runtime:
        # NVIDIA's runtime reads the variable, and brings devices and libraries into the container.
        result["Runtime"] = policy.nvidia_runtime
    if not config.privileged:
        result["CapAdd"], result["CapDrop"] = _capabilities(config, policy)
    return result


def _capabilities(config: DockerTaskConfig, policy: DockerPolicy) -> tuple[list[str], list[str]]:
    """Return CapAdd and CapDrop for the allowed defaults, minus cap_drop, plus cap_add."""
    allowed = {_cap(name) for name in policy.allow_caps}
    added = [_cap(name) for name in config.cap_add]
    dropped = {_cap(name) for name in config.cap_drop}
    refused = sorted(name for name in added if name not in allowed and "all" not in allowed)
    if refused:
        raise ConfigRefusedError(
            f"driver does not have the following capabilities configured: [{', '.join(refused)}]"
        )
    if "all" in added:
        # Docker knows the full set, and removes the ones that are also dropped.
        return ["ALL"], sorted(name.upper() for name in dropped - {"all"})
    base = {name for name in DEFAULT_CAPS if name in allowed or "all" in allowed}
    kept = set() if "all" in dropped else base - dropped
    return sorted(name.upper() for name in kept | set(added)), ["ALL"]


def _limits(
    config: DockerTaskConfig, task: TaskConfig, policy: DockerPolicy, core_mhz: float
) -> dict[str, Any]:
    result: dict[str, Any] = {
        "PidsLimit": config.pids_limit or policy.pids_limit,
        "OomScoreAdj": policy.oom_score_adj
        if config.oom_score_adj is None
        else config.oom_score_adj,
        "CpusetCpus": config.cpuset_cpus,
    }
    if policy.pids_limit and config.pids_limit > policy.pids_limit:
        raise ConfigRefusedError(f"pids_limit cannot be greater than {policy.pids_limit}")
    if task.resources is None:
        return result
    memory, cpu = task.resources.memory, task.resources.cpu
    most_mb = max(config.memory_hard_limit, memory.memory_max_mb, 0)
    if memory.memory_max_mb < 0 and most_mb == 0:
        # No hard limit: memory above the reservation is reclaimed only when the host needs it.
        result["MemoryReservation"] = memory.memory_mb * _MEGABYTE
    elif most_mb > memory.memory_mb:
        result["Memory"] = most_mb * _MEGABYTE
        result["MemoryReservation"] = memory.memory_mb * _MEGABYTE
    else:
        result["Memory"] = memory.memory_mb * _MEGABYTE
    if "Memory" in result:
        # Equal limits disable swap, so reserved memory is real memory.
        result["MemorySwap"] = result["Memory"]
    result["CpuShares"] = min(max(cpu.cpu_shares, _MIN_CPU_SHARES), _MAX_CPU_SHARES)
    if cpu.reserved_cores and not config.cpuset_cpus:
        result["CpusetCpus"] = ",".join(str(core) for core in cpu.reserved_cores)
    if config.cpu_hard_limit:
        if core_mhz <= 0:
            raise ConfigRefusedError(
                "cpu_hard_limit requires the CPU frequency, which is unknown on this node"
            )
        period = config.cpu_cfs_period or 100_000
        if not 1000 <= period <= 1_000_000:
            raise ConfigRefusedError(
                f"cpu_cfs_period must be between 1000 and 1000000, not {period}"
            )
        result["CpuPeriod"] = period
        result["CpuQuota"] = max(1000, int(period * cpu.cpu_shares / core_mhz))
    return result


def _mapped_ports(config: DockerTaskConfig, task: TaskConfig) -> dict[str, int]:
    known = {port.label: port for port in _task_ports(task)}
    for label in (*config.ports, *config.port_map):
        if label not in known:
            raise ConfigRefusedError(f"Port {label!r} not found, check network block")
    if config.ports:
        return {label: known[label].to or known[label].value for label in config.ports}
    if config.port_map:
        return {
            label: config.port_map.get(label, port.to or port.value)
            for label, port in known.items()
        }
    own = {p.label for p in _task_network_ports(task)}
    return {label: port.to or port.value for label, port in known.items() if label in own}


def _task_ports(task: TaskConfig) -> list[PortMapping]:
    return [*task.ports, *_task_network_ports(task)]


def _task_network_ports(task: TaskConfig) -> list[PortMapping]:
    """Ports of a network block inside the task, the old place for it."""
    networks = (task.resources.networks if task.resources else None) or []
    return [
        PortMapping(label=port.label, value=port.value, to=port.to, host_ip=network.ip)
        for network in networks
        for port in (*(network.reserved_ports or ()), *(network.dynamic_ports or ()))
    ]


def _port_bindings(task: TaskConfig, mapped: dict[str, int]) -> dict[str, list[dict[str, str]]]:
    bindings: dict[str, list[dict[str, str]]] = {}
    for port in _task_ports(task):
        if port.label not in mapped:
            continue
        for kind in ("tcp", "udp"):
            bindings.setdefault(f"{mapped[port.label]}/{kind}", []).append(
                {"HostIp": port.host_ip, "HostPort": str(port.value)}
            )
    return bindings


def _binds(
    config: DockerTaskConfig,
    task: TaskConfig,
    policy: DockerPolicy,
    resolve: Callable[[str], str],
) -> list[str]:
    label = policy.volumes.selinuxlabel
    standard = (
        (task.paths.alloc, SEEN.alloc),
        (task.paths.local, SEEN.local),
        (task.paths.secrets, SEEN.secrets),
    )
    root = posixpath.dirname(posixpath.normpath(task.paths.alloc))
    binds = []
    for source, target in standard:
        if ":" in source:
            raise ConfigRefusedError(f"cannot mount {source!r}: the path contains a colon")
        # A container that mounts a parent directory can put a symlink there, which Docker would follow.
        if resolve(source) != posixpath.join(resolve(root), posixpath.relpath(source, root)):
            raise ConfigRefusedError(f"{source} was replaced by a symlink; start a new allocation")
        binds.append(f"{source}:{target}" + (f":{label}" if label else ""))
    for volume in config.volumes:
        source, target, *mode = volume.split(":")
        if config.volume_driver and not source.startswith("/"):
            if not policy.volumes.enabled:
                raise ConfigRefusedError("volumes are not enabled; cannot use volume driver")
        else:
            source = _host_path(source, task, policy, resolve)
            if ":" in source:
                raise ConfigRefusedError(f"cannot mount {source!r}: the path contains a colon")
        options = [option for part in mode for option in part.split(",")]
        if label and not {"z", "Z"} & set(options):
            options.append(label)
        binds.append(
            f"{source}:{_target(target, task)}" + (f":{','.join(options)}" if options else "")
        )
    return binds + [
        _labelled_bind(v, task, label) for v in task.volumes if v.selinux_label or label
    ]


def _labelled_bind(volume: TaskVolume, task: TaskConfig, label: str) -> str:
    """Express a volume as a bind, the only form that supports an SELinux label."""
    target = _volume_target(volume, task)
    for path in (volume.path, target):
        if ":" in path:
            raise ConfigRefusedError(f"cannot mount {path!r}: the path contains a colon")
    options = [
        "ro" if volume.read_only else "rw",
        _PROPAGATION[volume.propagation],
        volume.selinux_label or label,
    ]
    return f"{volume.path}:{target}:{','.join(options)}"


def _volume_mount(volume: TaskVolume, task: TaskConfig) -> dict[str, Any]:
    """A volume of the node. The operator offers it by name, so it needs no volumes.enabled."""
    return {
        "Type": "bind",
        "Source": volume.path,
        "Target": _volume_target(volume, task),
        "ReadOnly": volume.read_only,
        "BindOptions": {"Propagation": _PROPAGATION[volume.propagation]},
    }


def _volume_target(volume: TaskVolume, task: TaskConfig) -> str:
    """Where it is inside the container."""
    return posixpath.normpath(_target(volume.target, task))


def _mounts(
    config: DockerTaskConfig,
    task: TaskConfig,
    policy: DockerPolicy,
    resolve: Callable[[str], str],
) -> list[dict[str, Any]]:
    labelled = bool(policy.volumes.selinuxlabel)
    return [
        *(_mount(m, task, policy, resolve) for m in (*config.mount, *config.mounts)),
        *(_volume_mount(v, task) for v in task.volumes if not (v.selinux_label or labelled)),
        *(_given_mount(m, task) for m in task.mounts if m.task_path not in _own_files(config)),
    ]


def _own_files(config: DockerTaskConfig) -> list[str]:
    """Files that Docker writes for this container because its config says what is in them."""
    names = config.dns_servers or config.dns_search_domains or config.dns_options
    return ["/etc/resolv.conf"] * bool(names) + ["/etc/hosts"] * bool(config.extra_hosts)


def _given_mount(mount: TaskMount, task: TaskConfig) -> dict[str, Any]:
    """A mount that a device needs, such as its libraries. It comes from a plugin, so volumes.enabled is not required."""
    result: dict[str, Any] = {
        "Type": "bind",
        "Source": mount.host_path,
        "Target": _target(mount.task_path, task),
        "ReadOnly": mount.read_only,
    }
    if mount.propagation:
        result["BindOptions"] = {"Propagation": mount.propagation}
    return result


def _mount(
    mount: Mount, task: TaskConfig, policy: DockerPolicy, resolve: Callable[[str], str]
) -> dict[str, Any]:
    result: dict[str, Any] = {
        "Type": mount.type,
        "Target": _target(mount.target, task),
        "ReadOnly": mount.readonly,
    }
    if mount.type == "bind":
        result["Source"] = _host_path(mount.source, task, policy, resolve)
        if mount.bind_options.propagation:
            result["BindOptions"] = {"Propagation": mount.bind_options.propagation}
    elif mount.type == "tmpfs":
        options = mount.tmpfs_options
        result["TmpfsOptions"] = {"SizeBytes": options.size, "Mode": options.mode}
        _drop_empty(result["TmpfsOptions"])
    else:
        if not policy.volumes.enabled:
            raise ConfigRefusedError("volumes are not enabled; cannot mount volume")
        volume = mount.volume_options
        result["Source"] = mount.source
        result["VolumeOptions"] = {"NoCopy": volume.no_copy, "Labels": volume.labels}
        if volume.driver_config.name:
            driver = volume.driver_config
            result["VolumeOptions"]["DriverConfig"] = {
                "Name": driver.name,
                "Options": driver.options,
            }
    return result


def _host_path(
    source: str, task: TaskConfig, policy: DockerPolicy, resolve: Callable[[str], str]
) -> str:
    """An absolute source; outside the allocation's directory only when volumes are enabled."""
    path = posixpath.normpath(posixpath.join(task.paths.task, source))
    root = posixpath.dirname(posixpath.normpath(task.paths.alloc))
    real, real_root = resolve(path), resolve(root)
    if policy.volumes.enabled:
        return real
    first = posixpath.relpath(real, real_root).partition("/")[0]
    if first == "..":
        raise ConfigRefusedError(
            f"volumes are not enabled; cannot mount host path {source!r} outside the allocation"
        )
    if first in (".", *AGENT_FOLDERS):
        raise ConfigRefusedError(
            f"volumes are not enabled; cannot mount {source!r}, which contains the agent's files. "
            "Mount ../alloc or a task directory instead"
        )
    return real


def _target(target: str, task: TaskConfig) -> str:
    """Return a container path. When paired with a host path, `${NOMAD_TASK_DIR}` was expanded to the host's path here too."""
    return posixpath.join("/", translated(target, task.paths, SEEN))


def container_labels(task: TaskConfig, extra: list[str] | None) -> dict[str, str]:
    """The allocation ID label that identifies containers, plus the operator's extra labels; None selects all."""
    values = {
        "alloc_id": task.alloc_id,
        "job_id": task.job_id,
        "job_name": task.env.get("NOMAD_JOB_NAME", task.job_id),
        "namespace": task.namespace,
        "node_id": task.node_id,
        "node_name": task.node_name,
        "task_group_name": task.group,
        "task_name": task.task,
    }
    patterns = ["*"] if extra is None else ["alloc_id", *extra]
    return {
        LABEL_PREFIX + name: value
        for name, value in values.items()
        if any(fnmatch.fnmatchcase(name, pattern) for pattern in patterns)
    }


def _logging(config: DockerTaskConfig, policy: DockerPolicy) -> LoggingConfig:
    asked = config.logging or policy.logging
    kind = asked.type or asked.driver
    if kind:
        return LoggingConfig(type=kind, config=asked.config)
    return LoggingConfig(type="json-file", config={**_DEFAULT_LOGGING, **asked.config})


def _endpoint(config: DockerTaskConfig) -> dict[str, Any]:
    result: dict[str, Any] = {"Aliases": config.network_aliases}
    addresses = {"IPv4Address": config.ipv4_address, "IPv6Address": config.ipv6_address}
    _drop_empty(addresses)
    result["IPAMConfig"] = addresses
    _drop_empty(result)
    return result


def _ulimit(name: str, value: str) -> dict[str, Any]:
    soft, _, hard = value.partition(":")
    return {"Name": name, "Soft": int(soft), "Hard": int(hard or soft)}


def _path_and_options(entry: str) -> tuple[str, str]:
    path, _, options = entry.partition(":")
    return path, options


def _cap(name: str) -> str:
    return name.lower().removeprefix("cap_")


def _drop_empty(values: dict[str, Any]) -> None:
    """Remove unset values so that the daemon's defaults apply."""
    for name in [name for name, value in values.items() if value in ("", None, [], {}, 0)]:
        del values[name]
