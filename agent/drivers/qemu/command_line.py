"""Check a `qemu` task against the operator's allowlists, and build its arguments as Nomad does. Pure."""

import itertools
import posixpath
import re

from nomadpy.agent.alloc_dir.private_paths import is_within
from nomadpy.agent.drivers.base import DriverError, TaskConfig
from nomadpy.agent.drivers.qemu.config import QemuPolicy, QemuTaskConfig

MONITOR_SOCKET = "qm.sock"
AGENT_SOCKET = "qa.sock"
MIN_MEMORY_MB = 128
_INTERFACES = ("ide", "scsi", "sd", "mtd", "floppy", "pflash", "virtio", "none")
_NAME = re.compile(r"\w[\w.-]{0,63}", re.ASCII)
_TASK_DIRECTORIES = ("/alloc", "/local", "/secrets", "/tmp")  # noqa: S108 - in the container


def config_errors(config: QemuTaskConfig, policy: QemuPolicy) -> list[str]:
    """Return the errors that do not depend on the task's resources."""
    errors = [
        f"{option} must be a plain name, not {value[:64]!r}"
        for option in ("emulator", "machine_type", "accelerator")
        if not _NAME.fullmatch(value := getattr(config, option))
    ]
    if not config.image_path:
        errors.append("image_path must not be empty")
    if config.drive_interface not in _INTERFACES:
        errors.append(
            f"drive_interface must be one of {', '.join(_INTERFACES)}, not {config.drive_interface!r}"
        )
    errors += [
        f"port_map: {label} must be between 1 and 65535, not {port}"
        for label, port in config.port_map.items()
        if not 0 < port < 65536
    ]
    if policy.emulators_allowlist and config.emulator not in policy.emulators_allowlist:
        errors.append(_denied(f"emulator {config.emulator!r}", "emulators_allowlist"))
    if policy.args_allowlist:
        allowed = {_flag(arg) for arg in policy.args_allowlist}
        flags = dict.fromkeys(arg for arg in config.args if arg.lstrip().startswith("-"))
        errors += [
            _denied(f"args: {flag[:64]!r}", "args_allowlist")
            for flag in flags
            if _flag(flag) not in allowed
        ]
    errors += [
        f"args: `{flag} bridge` is not supported, because QEMU's bridge helper needs root: use"
        " port_map or `-netdev user`"
        for flag, value in itertools.pairwise(config.args)
        if _flag(flag) in ("-netdev", "-nic", "-net") and value.partition(",")[0] == "bridge"
    ]
    return errors


def image_of(config: QemuTaskConfig, task: TaskConfig, policy: QemuPolicy) -> tuple[str, str]:
    """Return the image's path in the container, and the entry of `image_paths` to mount for it, or "".

    The path is absolute, so QEMU cannot take it for a URL. Raises DriverError.
    """
    image_path = config.image_path
    path = "/" + posixpath.normpath(image_path).lstrip("/")
    volumes = [posixpath.normpath("/" + volume.target.lstrip("/")) for volume in task.volumes]
    if image_path.startswith("/"):
        if any(is_within(path, volume) for volume in volumes):
            return path, ""
        for allowed in map(posixpath.normpath, policy.image_paths):
            if is_within(path, allowed):
                return path, allowed
        if any(is_within(path, directory) for directory in _TASK_DIRECTORIES):
            return path, ""
    elif path.startswith("/../alloc/"):
        return path.removeprefix("/.."), ""
    elif not is_within(path, "/.."):
        return path, ""
    raise DriverError(
        f"image_path {image_path!r} is outside the task's directories and volumes: download it with an"
        ' artifact block, or ask the operator to add its directory to image_paths in plugin "qemu"'
    )


def arguments(config: QemuTaskConfig, task: TaskConfig, image: str) -> list[str]:
    """Return QEMU's arguments. image: from `image_of`. Raises DriverError."""
    memory_mb = task.resources.memory.memory_mb if task.resources else 0
    if task.resources is None or memory_mb < MIN_MEMORY_MB:
        raise DriverError(
            f"a VM needs at least {MIN_MEMORY_MB} MiB, not {memory_mb}: raise `memory` in the task's resources"
        )
    # QEMU splits option values at commas, unless they are doubled.
    file = image.replace(",", ",,")
    args = [
        *("-machine", f"type={config.machine_type},accel={config.accelerator}"),
        *("-name", posixpath.basename(file)),
        *("-m", f"{memory_mb}M"),
        *("-drive", f"file={file},if={config.drive_interface},id=image0"),
        "-nographic",
    ]
    if config.graceful_shutdown:
        args += ["-monitor", f"unix:/{MONITOR_SOCKET},server=on,wait=off"]
    if config.guest_agent:
        args += [
            *("-chardev", f"socket,path=/{AGENT_SOCKET},server=on,wait=off,id=qga0"),
            *("-device", "virtio-serial"),
            *("-device", "virtserialport,chardev=qga0,name=org.qemu.guest_agent.0"),
        ]
    args += config.args
    if forwards := _forwards(config, task):
        args += ["-netdev", f"user,id=user.0,{forwards}", "-device", "virtio-net,netdev=user.0"]
    if config.accelerator == "kvm":
        args.append("-enable-kvm")
        cores = task.resources.cpu.reserved_cores
        if cores and "-smp" not in map(_flag, config.args):
            args += ["-smp", str(len(cores))]
    return args


def _forwards(config: QemuTaskConfig, task: TaskConfig) -> str:
    networks = (task.resources.networks if task.resources else None) or []
    task_ports = [
        port
        for network in networks
        for port in (network.reserved_ports or []) + (network.dynamic_ports or [])
    ]
    # In a group network, the host forwards each port to its `to` value in the namespace.
    listening = {
        port.label: port.to if task.network_namespace and port.to > 0 else port.value
        for port in task.ports
    } | {port.label: port.value for port in task_ports}
    if missing := [label for label in config.port_map if label not in listening]:
        raise DriverError(
            f"port_map: no port is labeled {missing[0]!r}; add it to the network block"
        )
    return ",".join(
        f"hostfwd={protocol}::{listening[label]}-:{guest}"
        for label, guest in config.port_map.items()
        for protocol in ("udp", "tcp")
    )


def _flag(argument: str) -> str:
    """QEMU accepts every flag with one or two dashes."""
    return argument[1:] if argument.startswith("--") else argument


def _denied(subject: str, setting: str) -> str:
    return (
        f"{subject} is not allowed on this node: remove it, or ask the operator to add it to"
        f' {setting} in plugin "qemu"'
    )
