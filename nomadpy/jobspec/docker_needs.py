"""Find the settings of a node's `docker` plugin, or the grants, that a task depends on."""

import hashlib
import posixpath
import re
from collections.abc import Iterable, Iterator, Mapping
from fnmatch import fnmatchcase
from pathlib import PurePosixPath
from typing import Any, NamedTuple

from nomadpy.jobspec.host_paths import why_not_data
from nomadpy.models.access.grant import (
    is_read_only,
    path_access,
)
from nomadpy.models.jobs.capabilities import DEFAULT_CAPS

PRIVILEGED = "driver.docker.privileged.enabled"
VOLUMES = "driver.docker.volumes.enabled"
CAPS = "driver.docker.allow_caps"
ALLOWED_PATHS = "driver.docker.volumes.allowed_paths"
LOG_DRIVERS = "driver.docker.allow_log_drivers"
_RUNTIMES = "driver.docker.allow_runtimes"
SECURITY_OPTS = "driver.docker.allow_security_opts"
ALLOW_LISTS = (LOG_DRIVERS, _RUNTIMES, SECURITY_OPTS)
"""A node that does not report one of these allows everything, so they cannot be constraints."""
_NFS_FLAG = re.compile(
    r"r[ow]|hard|soft|a?sync|tcp|udp|relatime|no(atime|diratime|dev|exec|suid)|(no)?(ac|acl|cto|intr|lock|resvport)"
    r"|((nfs)?vers|[rw]size|timeo|retrans|actimeo|nconnect|proto|sec|local_lock|lookupcache)=[\w.]+|port=2049"
)
"""Other options, such as `bind` or `mountaddr`, could reach something other than the share."""
_ROOT = "root on the host"
_EFFECTS = {
    # A read-only mount does not stop requests to a socket in it.
    r"path=(.*/(docker|containerd|podman)\.sock|/|/proc|/dev|(/var)?/run(/(containerd|docker|podman|systemd|dbus).*)?)(:ro)?": _ROOT,
    r"path=.*:ro": "reading everything at that path, and using any socket there",
    r"path=.*": "reading and changing everything at that path",
    r"cap=net_(admin|raw)": "forging traffic, which can bypass network policy; in the host's network, also intercepting it",
    r"cap=(ipc_lock|sys_nice|sys_resource)": "taking resources from other tasks",
    r"nfs=.*": "reading and changing everything in that share, as any user",
    r"device=.*": f"full control of the device; for a disk, {_ROOT}",
    r"log-driver=.*": "connections from Docker to any address, with the host's credentials",
    r"privileged|cap=(all|sys_admin|sys_module|sys_rawio|dac_read_search)": _ROOT,
    r".*": f"weaker isolation, which can lead to {_ROOT}",
}


class Need(NamedTuple):
    """what: the task's option, for messages. attribute: the node attribute that must list `value`."""

    what: str
    attribute: str
    value: str = "true"
    path: str = ""
    """The host path, which an entry of `allowed_paths` can allow instead."""
    access: str = ""
    """What a grant must name to allow it instead."""

    @property
    def allowing_paths(self) -> list[str]:
        """The `allowed_paths` entries that would meet it."""
        path = PurePosixPath(self.path)
        return [str(directory) for directory in (path, *path.parents) if directory.name]

    @property
    def pattern(self) -> str:
        """A regular expression for the attribute's value."""
        return f"(^|,)(all|{re.escape(self.value)})(,|$)"

    def is_met(self, attributes: Mapping[str, str]) -> bool:
        """Whether a node allows it. Clients of earlier releases do not report their capabilities."""
        if self.attribute == CAPS and CAPS not in attributes:
            return True
        if self.attribute in ALLOW_LISTS:
            patterns = attributes.get(self.attribute, "*").split(",")
            return any(fnmatchcase(self.value, pattern) for pattern in patterns)
        if set(self.allowing_paths) & set(attributes.get(ALLOWED_PATHS, "").split(",")):
            return True
        return bool(re.search(self.pattern, attributes.get(self.attribute, "")))


def extra_caps(names: list[str]) -> list[str]:
    """Return the capabilities that a node does not allow by default."""
    normalized = (name.lower().removeprefix("cap_") for name in names)
    return [name for name in dict.fromkeys(normalized) if name not in DEFAULT_CAPS]


def needs_of(config: Mapping[str, Any]) -> Iterator[Need]:
    """Yield what a task's driver config needs beyond a node's defaults. Runtime references are not judged."""
    if config.get("privileged"):
        yield Need("privileged", PRIVILEGED, access="privileged")
    for device in _blocks(config, "devices"):
        path = posixpath.normpath(str(device.get("host_path")))
        yield Need("devices", PRIVILEGED, access=f"device={path}")
    for option in config.get("security_opt") or ():
        if option.endswith("unconfined"):
            yield Need(f"security_opt {option}", PRIVILEGED, access=f"security-opt={option}")
    for name in [] if config.get("privileged") else extra_caps(config.get("cap_add") or []):
        if "${" not in name:
            yield Need(f"cap_add {name.upper()}", CAPS, name, access=f"cap={name}")
    mounts = [(v.partition(":")[0], is_read_only(v)) for v in config.get("volumes") or ()]
    for mount in _blocks(config, "mount") + _blocks(config, "mounts"):
        source = str(mount.get("source"))
        if access := nfs_access(mount):
            yield Need(f"the NFS share {access.removeprefix('nfs=')}", VOLUMES, access=access)
        if mount.get("type") == "bind" and "${" not in source:
            mounts.append((source, mount.get("readonly") in (True, "true")))
    for path, read_only in mounts:
        if path.startswith("/"):
            access = path_access(path, read_only=read_only)
            yield Need(
                f"the host path {path}", VOLUMES, path=posixpath.normpath(path), access=access
            )
    yield from (need for need in _listed_needs(config) if "${" not in need.value)


def writes_outside_allocation(config: Mapping[str, Any]) -> bool:
    """Whether a task's driver config mounts a host path or a named volume read-write. A runtime reference may be either."""

    def is_outside(source: str) -> bool:
        return source.startswith(("/", "${")) and not source.startswith("${NOMAD_")

    binds = [str(bind) for bind in config.get("volumes") or ()]
    has_driver = bool(config.get("volume_driver"))
    if any((has_driver or is_outside(bind)) and not is_read_only(bind) for bind in binds):
        return True
    return any(
        mount.get("readonly") not in (True, "true")
        and (source := str(mount.get("source") or ""))
        and (mount.get("type") != "bind" or is_outside(source))
        for mount in _blocks(config, "mount") + _blocks(config, "mounts")
    )


def nfs_share(options: Mapping[str, Any]) -> str:
    """Return the HOST:PATH that a local Docker volume's options mount, or "" unless it is a plain NFS share."""
    others = [flag for flag in str(options.get("o")).split(",") if not _NFS_FLAG.fullmatch(flag)]
    host = re.fullmatch(r"addr=([\w.:-]+)", ",".join(others))
    path = re.fullmatch(r"[\w.-]*:(/[^$*,]*)", str(options.get("device")))
    is_nfs = options.get("type") in ("nfs", "nfs4") and len(options) == 3
    return f"{host[1]}:{path[1]}" if is_nfs and host and path else ""


def nfs_volume(options: Mapping[str, Any]) -> str:
    """Name a volume after its options, because Docker ignores them if a volume of that name exists."""
    return f"nomadpy-nfs-{hashlib.sha256(repr(sorted(options.items())).encode()).hexdigest()[:32]}"


def nfs_access(mount: Mapping[str, Any]) -> str:
    """Return the grant that allows a `mount` block of an NFS share, or ""."""
    for volume in _blocks(mount, "volume_options"):
        for driver in _blocks(volume, "driver_config"):
            for options in _blocks(driver, "options") if driver.get("name") == "local" else ():
                if (share := nfs_share(options)) and mount.get("source") == nfs_volume(options):
                    return f"nfs={share}"
    return ""


def effect_of(access: str) -> str:
    """Return what a grant amounts to."""
    effect = next(text for pattern, text in _EFFECTS.items() if re.fullmatch(pattern, access))
    kind, _, path = access.removesuffix(":ro").partition("=")
    if kind == "path" and effect != _ROOT and why_not_data(path, ""):
        return f"{effect}, which can lead to {_ROOT}"
    return effect


def explain_grants(namespace: str, accesses: Iterable[str]) -> list[str]:
    """Return the lines that say who gains what."""
    return [
        f'Anyone who can deploy, exec or write variables in namespace "{namespace}" controls the stack, and gains:',
        *(f"  {access}: {effect_of(access)}" for access in accesses),
    ]


def _blocks(config: Mapping[str, Any], key: str) -> list[dict[str, Any]]:
    value = config.get(key)
    blocks = value if isinstance(value, list) else [value]
    return [block for block in blocks if block and isinstance(block, dict)]


def _listed_needs(config: Mapping[str, Any]) -> Iterator[Need]:
    for option in config.get("security_opt") or ():
        if not re.fullmatch(r"no-new-privileges([=:]true)?|seccomp=(?!unconfined).*|.*,.*", option):
            yield Need(
                f"security_opt {option}", SECURITY_OPTS, option, access=f"security-opt={option}"
            )
    if runtime := config.get("runtime"):
        yield Need(f"runtime {runtime}", _RUNTIMES, str(runtime), access=f"runtime={runtime}")
    for block in _blocks(config, "logging"):
        if driver := block.get("type") or block.get("driver"):
            yield Need(
                f"the log driver {driver}", LOG_DRIVERS, str(driver), access=f"log-driver={driver}"
            )
