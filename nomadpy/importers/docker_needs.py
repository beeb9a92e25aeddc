"""Find the settings of a node's `docker` plugin that a task depends on."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator, Mapping
from fnmatch import fnmatchcase
from pathlib import PurePosixPath
from typing import Any, NamedTuple

from nomadpy.agent.drivers.isolation.capabilities import DEFAULT_CAPS

PRIVILEGED = "driver.docker.privileged.enabled"
VOLUMES = "driver.docker.volumes.enabled"
CAPS = "driver.docker.allow_caps"
ALLOWED_PATHS = "driver.docker.volumes.allowed_paths"
_LOG_DRIVERS = "driver.docker.allow_log_drivers"
_RUNTIMES = "driver.docker.allow_runtimes"
_SECURITY_OPTS = "driver.docker.allow_security_opts"
ALLOW_LISTS = (_LOG_DRIVERS, _RUNTIMES, _SECURITY_OPTS)
"""A node that does not report one of these allows everything, so they cannot be constraints."""


class Need(NamedTuple):
    """what: the task's option, for messages. attribute: the node attribute that must list `value`."""

    what: str
    attribute: str
    value: str = "true"
    path: str = ""
    """The host path, which an entry of `allowed_paths` can allow instead."""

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
    for option in ("privileged", "devices"):
        if config.get(option):
            yield Need(option, PRIVILEGED)
    for option in config.get("security_opt") or ():
        if option.endswith("unconfined"):
            yield Need(f"security_opt {option}", PRIVILEGED)
    for name in [] if config.get("privileged") else extra_caps(config.get("cap_add") or []):
        if "${" not in name:
            yield Need(f"cap_add {name.upper()}", CAPS, name)
    for volume in config.get("volumes") or ():
        if volume.startswith("/"):
            path = volume.partition(":")[0]
            yield Need(f"the host path {path}", VOLUMES, path=posixpath.normpath(path))
    yield from (need for need in _listed_needs(config) if "${" not in need.value)


def _listed_needs(config: Mapping[str, Any]) -> Iterator[Need]:
    for option in config.get("security_opt") or ():
        if not re.fullmatch(r"no-new-privileges([=:]true)?|seccomp=(?!unconfined).*|.*,.*", option):
            yield Need(f"security_opt {option}", _SECURITY_OPTS, option)
    if runtime := config.get("runtime"):
        yield Need(f"runtime {runtime}", _RUNTIMES, str(runtime))
    blocks = config.get("logging") or []
    for block in blocks if isinstance(blocks, list) else [blocks]:
        if isinstance(block, dict) and (driver := block.get("type") or block.get("driver")):
            yield Need(f"the log driver {driver}", _LOG_DRIVERS, str(driver))
