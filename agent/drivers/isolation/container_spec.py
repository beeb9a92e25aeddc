"""Build the config.json of an OCI bundle from a task's mounts, limits and privileges."""

import os
import re
import stat
from collections.abc import Mapping
from typing import Any

import msgspec

from nomadpy.agent.drivers.base import TaskDevice
from nomadpy.agent.drivers.isolation import seccomp
from nomadpy.agent.drivers.isolation.capabilities import Granted

DEFAULT_CHROOT = {
    path: path
    for path in (
        "/bin",
        "/etc",
        "/lib",
        "/lib32",
        "/lib64",
        "/run/resolvconf",
        "/run/systemd/resolve",
        "/sbin",
        "/usr",
    )
}
_MIB = 1024 * 1024
_MASKED = (
    "/proc/acpi",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
)
_READ_ONLY = ("/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger")
_RECURSIVE_READ_ONLY_SINCE = (5, 12)
_PROPAGATION = {"host-to-task": "rslave", "bidirectional": "rshared"}


class Bind(msgspec.Struct, frozen=True, kw_only=True):
    """A bind mount. propagation: in either the mount or the volume spelling."""

    source: str
    target: str
    read_only: bool = False
    propagation: str = ""


class Limits(msgspec.Struct, frozen=True, kw_only=True):
    """memory_mb: the hard limit, or 0 for none. reserved_mb: memory that the container keeps under host memory pressure."""

    memory_mb: int = 0
    reserved_mb: int = 0
    cpu_shares: int = 0
    cores: list[int] = []
    pids: int = 0


class Container(msgspec.Struct, frozen=True, kw_only=True):
    """One container. root: its root directory. binds: in mount order.

    network: path of the network namespace to join. hostname: its hostname. For both, "" uses the host's. cgroup: an
    absolute path, used in every hierarchy. own_devices: host devices whose node in the container belongs to its user.
    """

    args: list[str]
    env: dict[str, str] = {}
    cwd: str = "/"
    uid: int = 0
    gid: int = 0
    groups: list[int] = []
    capabilities: Granted
    root: str
    binds: list[Bind] = []
    devices: list[TaskDevice] = []
    own_devices: list[str] = []
    private_pids: bool = True
    private_ipc: bool = True
    network: str = ""
    hostname: str = ""
    cgroup: str
    limits: Limits = Limits()


def chroot_binds(chroot: Mapping[str, str]) -> list[Bind]:
    """Return read-only binds for the existing paths in `chroot`, which maps host paths to container paths.

    The target `/` means every entry of the host directory. Blocks.
    """
    binds = []
    for source, target in chroot.items():
        if not os.path.exists(source):
            continue
        if target.strip("/"):
            binds.append(Bind(source=source, target=target, read_only=True))
            continue
        binds += [
            Bind(source=os.path.join(source, name), target=f"/{name}", read_only=True)
            for name in sorted(os.listdir(source))
            if name not in ("proc", "sys", "dev", "alloc", "local", "secrets", "tmp")
        ]
    return sorted(binds, key=lambda bind: bind.target.strip("/").count("/"))


def bundle_config(container: Container) -> dict[str, Any]:
    """Build the bundle's config.json. Raises OSError if a device node is missing."""
    kept = _caps(container.capabilities.kept)
    # Only ambient capabilities survive an exec by a non-root user.
    ambient = [] if container.uid == 0 else _caps(container.capabilities.added)
    namespaces: list[dict[str, str]] = [{"type": "mount"}, {"type": "uts"}, {"type": "cgroup"}]
    if container.private_pids:
        namespaces.append({"type": "pid"})
    if container.private_ipc:
        namespaces.append({"type": "ipc"})
    if container.network:
        namespaces.append({"type": "network", "path": container.network})
    nodes = [_device(device) for device in container.devices]
    for path in container.own_devices:
        node, rule = _device(TaskDevice(host_path=path, task_path=path, permissions="rw"))
        nodes.append((node | {"uid": container.uid, "gid": container.gid, "fileMode": 0o600}, rule))
    shared = any(_propagation(bind) in ("shared", "rshared") for bind in container.binds)
    return {
        "ociVersion": "1.0.2",
        "process": {
            "user": {
                "uid": container.uid,
                "gid": container.gid,
                "additionalGids": container.groups,
                "umask": 0o022,
            },
            "args": container.args,
            "env": [f"{name}={value}" for name, value in container.env.items()],
            "cwd": container.cwd,
            "capabilities": {
                "bounding": kept,
                "effective": kept,
                "permitted": kept,
                "inheritable": ambient,
                "ambient": ambient,
            },
            "noNewPrivileges": True,
            # An inherited -1000 would keep the kernel from killing the task at its memory limit.
            "oomScoreAdj": 0,
        },
        "root": {"path": container.root},
        **({"hostname": container.hostname} if container.hostname else {}),
        "mounts": [*_system_mounts(container), *map(_mount, container.binds)],
        "linux": {
            "cgroupsPath": container.cgroup,
            "namespaces": namespaces,
            "devices": [node for node, _ in nodes],
            "resources": {
                **_resources(container.limits),
                "devices": [{"allow": False, "access": "rwm"}, *(rule for _, rule in nodes)],
            },
            "seccomp": seccomp.profile(container.capabilities.kept),
            "maskedPaths": list(_MASKED),
            "readonlyPaths": list(_READ_ONLY),
            **({"rootfsPropagation": "shared"} if shared else {}),
        },
    }


def _system_mounts(container: Container) -> list[dict[str, Any]]:
    quiet = ["nosuid", "noexec", "nodev"]
    shm: dict[str, Any] = {
        "destination": "/dev/shm",  # noqa: S108 - in the container
        "type": "tmpfs",
        "source": "shm",
        "options": [*quiet, "mode=1777"],
    }
    if not container.private_ipc:
        shm = _mount(Bind(source="/dev/shm", target="/dev/shm"))  # noqa: S108 - the host's, as asked for
    return [
        {"destination": "/proc", "type": "proc", "source": "proc", "options": quiet},
        {
            "destination": "/dev",
            "type": "tmpfs",
            "source": "tmpfs",
            "options": ["nosuid", "strictatime", "mode=755", "size=64k"],
        },
        {
            "destination": "/dev/pts",
            "type": "devpts",
            "source": "devpts",
            "options": ["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620"],
        },
        shm,
        {
            "destination": "/dev/mqueue",
            "type": "mqueue",
            "source": "mqueue",
            "options": quiet,
        },
        {"destination": "/sys", "type": "sysfs", "source": "sysfs", "options": [*quiet, "ro"]},
        {
            "destination": "/sys/fs/cgroup",
            "type": "cgroup",
            "source": "cgroup",
            "options": [*quiet, "relatime", "ro"],
        },
    ]


def _mount(bind: Bind) -> dict[str, Any]:
    options = ["rbind", _propagation(bind) or "rprivate", "ro" if bind.read_only else "rw"]
    if bind.read_only and _kernel_version() >= _RECURSIVE_READ_ONLY_SINCE:
        # "ro" leaves the mounts below the source writable. Older runtimes ignore "rro".
        options.append("rro")
    return {
        "destination": bind.target,
        "type": "bind",
        "source": bind.source,
        "options": options,
    }


def _kernel_version() -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", os.uname().release)[:2]))


def _propagation(bind: Bind) -> str:
    if bind.propagation == "private":
        return "rprivate"
    return _PROPAGATION.get(bind.propagation, bind.propagation)


def _device(device: TaskDevice) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the container's device node and the cgroup rule that allows it."""
    facts = os.stat(device.host_path)
    kind = "b" if stat.S_ISBLK(facts.st_mode) else "c"
    number = {"major": os.major(facts.st_rdev), "minor": os.minor(facts.st_rdev)}
    node = {
        "path": device.task_path or device.host_path,
        "type": kind,
        **number,
        "fileMode": stat.S_IMODE(facts.st_mode),
        "uid": facts.st_uid,
        "gid": facts.st_gid,
    }
    return node, {"allow": True, "type": kind, **number, "access": device.permissions or "rwm"}


def _resources(limits: Limits) -> dict[str, Any]:
    memory: dict[str, int] = {}
    if limits.memory_mb:
        memory["limit"] = limits.memory_mb * _MIB
        if _swap_is_counted():
            # Disable swap, so reserved memory is real memory.
            memory["swap"] = memory["limit"]
    if limits.reserved_mb:
        memory["reservation"] = limits.reserved_mb * _MIB
    cpu: dict[str, Any] = {}
    if limits.cpu_shares:
        cpu["shares"] = min(max(limits.cpu_shares, 2), 262_144)
    if limits.cores:
        cpu["cpus"] = ",".join(map(str, limits.cores))
    resources: dict[str, Any] = {"memory": memory, "cpu": cpu}
    if limits.pids:
        resources["pids"] = {"limit": limits.pids}
    return resources


def _swap_is_counted() -> bool:
    """Whether swap can be limited. If not, runtimes fail on the missing cgroup files."""
    try:
        with open("/proc/swaps", encoding="utf-8") as file:
            used = len(file.readlines()) > 1
    except OSError:
        return False
    memory = "/sys/fs/cgroup/memory"
    return used and (
        not os.path.isdir(memory) or os.path.exists(f"{memory}/memory.memsw.limit_in_bytes")
    )


def _caps(names: list[str]) -> list[str]:
    return [f"CAP_{name.upper()}" for name in names]
