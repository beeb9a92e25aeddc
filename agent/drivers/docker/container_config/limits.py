"""Build a container's resource limits, namespaces, devices and capabilities. Pure."""

from typing import Any

from nomadpy.agent.drivers.base import (
    TaskConfig,
)
from nomadpy.agent.drivers.docker.container_config.permissions import (
    ConfigRefusedError,
)
from nomadpy.agent.drivers.docker.policy import (
    DockerPolicy,
    DockerTaskConfig,
)
from nomadpy.agent.drivers.isolation.capabilities import DEFAULT_CAPS

_MEGABYTE = 1024 * 1024
_MIN_CPU_SHARES = 2
_MAX_CPU_SHARES = 262144
NVIDIA_DEVICES = "NVIDIA_VISIBLE_DEVICES"


def isolation_options(
    config: DockerTaskConfig, task: TaskConfig, policy: DockerPolicy
) -> dict[str, Any]:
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
        # NVIDIA's runtime reads the variable and mounts the devices and libraries in the container.
        result["Runtime"] = policy.nvidia_runtime
    if not config.privileged:
        result["CapAdd"], result["CapDrop"] = _capabilities(config, task, policy)
    return result


def _capabilities(
    config: DockerTaskConfig, task: TaskConfig, policy: DockerPolicy
) -> tuple[list[str], list[str]]:
    """Return CapAdd and CapDrop for the allowed defaults, minus cap_drop, plus cap_add."""
    allowed = {_cap(name) for name in policy.allow_caps}
    added = [_cap(name) for name in config.cap_add]
    allowed.update(name for name in added if f"cap={name}" in task.grants)
    dropped = {_cap(name) for name in config.cap_drop}
    rejected = sorted(name for name in added if name not in allowed and "all" not in allowed)
    if rejected:
        raise ConfigRefusedError(
            f"driver does not have the following capabilities configured: [{', '.join(rejected)}]"
        )
    if "all" in added:
        # Docker knows the full set, and removes the ones that are also dropped.
        return ["ALL"], sorted(name.upper() for name in dropped - {"all"})
    base = {name for name in DEFAULT_CAPS if name in allowed or "all" in allowed}
    # An operator who has removed a default capability does not want another one.
    if task.raw_sockets and not config.network_mode and base == set(DEFAULT_CAPS):
        base.add("net_raw")
    kept = set() if "all" in dropped else base - dropped
    return sorted(name.upper() for name in kept | set(added)), ["ALL"]


def resource_limits(
    config: DockerTaskConfig, task: TaskConfig, policy: DockerPolicy, core_mhz: float
) -> dict[str, Any]:
    result: dict[str, Any] = {
        "PidsLimit": config.pids_limit or policy.pids_limit or task.default_pids_limit,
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
    max_mb = max(config.memory_hard_limit, memory.memory_max_mb, 0)
    if min(memory.memory_max_mb, config.memory_hard_limit) < 0 and max_mb == 0:
        # No hard limit: memory above the reservation is reclaimed only when the host needs it.
        result["MemoryReservation"] = memory.memory_mb * _MEGABYTE
    elif max_mb > memory.memory_mb:
        result["Memory"] = max_mb * _MEGABYTE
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


def _ulimit(name: str, value: str) -> dict[str, Any]:
    soft, _, hard = value.partition(":")
    return {"Name": name, "Soft": int(soft), "Hard": int(hard or soft)}


def _path_and_options(entry: str) -> tuple[str, str]:
    path, _, options = entry.partition(":")
    return path, options


def _cap(name: str) -> str:
    return name.lower().removeprefix("cap_")
